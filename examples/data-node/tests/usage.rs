//! Tests the binary's usage errors. The coordinator's tests/cluster/hundred_lines.rs tests its normal operation, and relies on
//! this file to make `cargo test --workspace` build the binary.

use std::process::{Command, Output};

fn data_node(args: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_data-node")).args(args).output().expect("the binary starts")
}

#[test]
fn missing_arguments_print_usage() {
    for args in [&[][..], &["d1", "127.0.0.1:7201", "data"][..]] {
        let output = data_node(args);
        assert!(!output.status.success());
        let said = String::from_utf8(output.stderr).unwrap();
        assert!(said.contains("usage: data-node NODE_ID HOST:PORT DATA_DIR COORDINATOR,..."), "{said}");
    }
}

#[test]
fn an_illegal_node_id_is_refused_by_name() {
    let output = data_node(&["no good", "127.0.0.1:7201", "data", "127.0.0.1:7101"]);
    assert!(!output.status.success());
    let said = String::from_utf8(output.stderr).unwrap();
    assert!(said.contains("no good"), "{said}");
}
