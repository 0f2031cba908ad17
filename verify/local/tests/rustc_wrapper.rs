//! Tests that .cargo/rustc-wrapper gives LLVM's passes only to a compiler that accepts them.

#![allow(clippy::unwrap_used, reason = "a test that meets an error has failed")]

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

const FLAGS: &str = "src/lib.rs --emit=link -C opt-level=1 -C lto=off --test";

#[test]
fn compiler_that_rejects_the_passes_gets_only_the_flags_of_cargo() {
    let dir = tempfile::tempdir().unwrap();
    let flags_of = |name: &str, on_passes: &str| {
        let compiler = dir.path().join(name);
        fs::write(&compiler, format!("#!/bin/sh\ncase $* in *passes=*) {on_passes} ;; esac\necho \"$*\"\n"))
            .unwrap();
        fs::set_permissions(&compiler, fs::Permissions::from_mode(0o700)).unwrap();
        let wrapper = concat!(env!("CARGO_MANIFEST_DIR"), "/../../.cargo/rustc-wrapper");
        let output = Command::new(wrapper).arg(compiler).args(FLAGS.split(' ')).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    assert!(flags_of("accepts", "true").contains("passes="));
    assert_eq!(flags_of("rejects", "exit 1").trim(), FLAGS);
}
