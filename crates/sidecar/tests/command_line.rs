//! Tests that a mistake on the command line ends the process at once, with its cause and the exit code 2.

#![allow(clippy::unwrap_used, reason = "a test that meets an error has failed")]

use std::process::Command;

#[test]
fn usage_errors_name_their_cause() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("samples.json"), r#"{"values": [1, 2], "queries": [1]}"#).unwrap();
    let store = "store --node-id d1 --listen 127.0.0.1:0 --advertise 127.0.0.1:1 --coordinators 127.0.0.1:1 --data-dir d1";
    for (flags, program, cause) in [
        (format!("{store} --layout a"), "no-such-program", r#"cannot start the program "no-such-program""#),
        (format!("{store} --layout a"), "python3 index.py", "give each argument separately"),
        (format!("{store} --layout a"), "samples.json", "name its interpreter first"),
        (format!("{store} --layout b"), "true", "was created for the sidecar layout a"),
        (format!("{store} --layout a --call-timeout 5"), "true", "is not a duration"),
        (format!("{store} --layout a --memory-limit 512"), "true", "give a size with its unit"),
        ("check --samples missing.json".to_owned(), "true", "missing.json: No such file"),
        ("check --samples samples.json".to_owned(), "no-such-program", "cannot start the program"),
    ] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_ruvector-sidecar"));
        let output = command.current_dir(&dir).args(flags.split(' ')).args(["--", program]).output().unwrap();
        let log = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(2) && log.contains(cause), "{flags}: {}: {log}", output.status);
    }
}

#[test]
fn attach_usage_errors_name_their_cause() {
    let dir = tempfile::tempdir().unwrap();
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = silent.local_addr().unwrap();
    let attach = format!("attach --node-id d1 --coordinators {addr} --data-dir d1");
    let valid = format!("--storage local --listen 127.0.0.1:0 --advertise {addr}");
    for (flags, cause) in [
        ("--storage shared --listen 127.0.0.1:0".to_owned(), "--advertise"),
        (valid.replace("local", "remote"), "expected shared, local or read-only"),
        (valid.replace("127.0.0.1:0", "0.0.0.0:0"), "expected a loopback address"),
        (format!("{valid} --label a=1 --label a=2"), "is given twice"),
        (format!("{valid} --access missing.json"), "missing.json"),
        (valid.replace("local", "shared"), "an attached server with --storage local"),
    ] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_ruvector-sidecar"));
        let output =
            command.current_dir(&dir).args(attach.split(' ')).args(flags.split(' ')).output().unwrap();
        let log = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(2) && log.contains(cause), "{flags}: {}: {log}", output.status);
    }
}

#[test]
fn missing_certificate_files_exit_with_1_and_wrong_flags_with_2() {
    let dir = tempfile::tempdir().unwrap();
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = silent.local_addr().unwrap();
    let shared = format!("--coordinators {addr} --listen 127.0.0.1:0 --ca-file ca.pem --cert-file tls.crt");
    let attach = format!("attach {shared} --node-id d1 --data-dir d1 --storage local --advertise {addr}");
    let proxy = format!("proxy {shared} --key header:x-tenant");
    let rest = "--trust vec.test --key-file tls.key";
    for (flags, code, cause) in [
        (format!("{attach} {rest}"), 1, "tls.crt: can't be read"),
        (format!("{proxy} {rest}"), 1, "tls.crt: can't be read"),
        (attach.clone(), 2, "also pass --trust and --key-file"),
        (proxy.clone(), 2, "also pass --trust and --key-file"),
        (format!("{proxy} {rest} --access reader.json"), 2, "cannot be used with"),
    ] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_ruvector-sidecar"));
        let output = command.current_dir(&dir).args(flags.split(' ')).output().unwrap();
        let log = String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.code() == Some(code) && log.contains(cause),
            "{flags}: {}: {log}",
            output.status
        );
    }
}
