//! Tests the flags that .cargo/rustc-wrapper adds.

#![allow(clippy::unwrap_used, reason = "a test that meets an error has failed")]

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

const TEST_FLAGS: &str = "src/lib.rs --emit=link -C opt-level=1 -C lto=off --test";

/// Returns what a compiler gets for `flags`. It runs `on_passes` if they include LLVM's passes.
fn compile(flags: &str, on_passes: &str, cores: u32) -> String {
    let dir = tempfile::tempdir().unwrap();
    let compiler = dir.path().join("rustc");
    fs::write(&compiler, format!("#!/bin/sh\ncase $* in *passes=*) {on_passes} ;; esac\necho \"$*\"\n"))
        .unwrap();
    fs::set_permissions(&compiler, fs::Permissions::from_mode(0o700)).unwrap();
    let mut wrapper = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../.cargo/rustc-wrapper"));
    // `nproc` prints this variable.
    wrapper.env("OMP_NUM_THREADS", cores.to_string()).env_remove("OMP_THREAD_LIMIT");
    let output = wrapper.arg(compiler).args(flags.split(' ')).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

/// One test, since a thread that forks while another writes its compiler would keep that file from being run.
#[test]
fn flags_suit_the_compiler_and_the_machine() {
    assert!(compile(TEST_FLAGS, "true", 16).contains("passes="));
    assert_eq!(compile(TEST_FLAGS, "exit 1", 16), TEST_FLAGS);

    let optimized = "src/lib.rs -C opt-level=1 -C codegen-units=16";
    assert_eq!(compile(optimized, "true", 2), format!("{optimized} -C codegen-units=2"));
    for flags in ["src/lib.rs -C opt-level=3", "src/lib.rs -C opt-level=1 -C incremental=dir"] {
        assert_eq!(compile(flags, "true", 2), flags);
    }
}
