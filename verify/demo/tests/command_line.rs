//! Tests the demo client's usage errors.

use std::process::Command;

#[test]
fn missing_file_is_named() {
    let line = ["--bin-dir", "/nowhere", "--digits", "/nowhere/digits.csv", "--work-dir", "/nowhere"];
    let output = Command::new(env!("CARGO_BIN_EXE_demo-client")).args(line).output().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1));
    assert!(stderr.contains("/nowhere/digits.csv"), "{stderr}");
}
