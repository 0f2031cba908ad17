//! Tests the binary's usage errors. This file also makes cargo build the binary, which the cluster tests start.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::process::{Command, Output};

fn run(program: &str, args: &[&str]) -> Output {
    Command::new(program).args(args).output().expect("the binary was built with this test")
}

fn complaint(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
fn a_vector_node_names_the_flag_that_is_bad() {
    let line = ["--node-id", "a/b", "--coordinators", "127.0.0.1:1", "--data-dir", "x", "--dimensions", "4"];
    let output = run(env!("CARGO_BIN_EXE_vector-node"), &line);
    assert_eq!(output.status.code(), Some(2));
    assert!(complaint(&output).contains("--node-id"), "{}", complaint(&output));
}

#[test]
fn vector_node_rejects_bad_values_and_ignores_unrelated_variables() {
    let run = |flags: &[&[u8]], name: &str, value: &[u8]| {
        let line = [
            "--node-id",
            "d1",
            "--coordinators",
            "127.0.0.1:1",
            "--data-dir",
            "/dev/null",
            "--dimensions",
            "4",
        ];
        let mut command = Command::new(env!("CARGO_BIN_EXE_vector-node"));
        command.args(line).args(flags.iter().map(|flag| OsStr::from_bytes(flag)));
        command.env(name, OsStr::from_bytes(value)).output().unwrap()
    };
    for (output, named) in [
        (
            run(&[], "RUST_LOG", b"inof"),
            "RUST_LOG: \"inof\" is not a log level or a known log target (`info`?)",
        ),
        (run(&[], "RUST_LOG", b"\xff"), "RUST_LOG: is not UTF-8"),
        (run(&[b"--zone", b"J\xfcrgen"], "RUST_LOG", b"info"), "--zone: is not UTF-8"),
        (run(&[b"--memory-limit", b"512"], "RUST_LOG", b"info"), "give a size with its unit"),
        (run(&[b"--memory-limit", b"0GB"], "RUST_LOG", b"info"), "is less than 1MB"),
        (run(&[], "RUVECTOR_MEMORY_LIMIT", b"half"), "\"half\" is not a size"),
        (run(&[b"--advertise", b"0.0.0.0:7101"], "RUST_LOG", b"info"), "--advertise"),
        (run(&[b"--advertise", b"0.0.0.0:7101"], "RUST_LOG", b"info"), "at which others reach the node"),
    ] {
        assert_eq!(output.status.code(), Some(2), "{}", complaint(&output));
        assert!(complaint(&output).contains(named), "{named}: {}", complaint(&output));
    }
    // Startup gets as far as the data directory, which is not a directory.
    let output = run(&[b"--listen", b"127.0.0.1:0", b"--advertise", b"d1:7101"], "FULLNAME", b"J\xfcrgen");
    assert_eq!(output.status.code(), Some(1), "{}", complaint(&output));
    assert!(complaint(&output).contains("/dev/null"), "{}", complaint(&output));
}
