//! Reports the tests that can't run on this machine.
//!
//! Rust's test harness can't skip a test at run time, and counts it as passed. `scripts/test.sh` counts the lines that this module
//! prints, and fails on any with `--ci` or `--full`.

use std::io::Write;

/// Reports that the current test returns without checking anything, because it lacks `requirement`.
pub fn for_lack_of(requirement: &str) {
    let test = std::thread::current();
    let line = format!("SKIPPED {}: needs {requirement}\n", test.name().unwrap_or("a test"));
    // The harness would capture `eprint!`.
    std::io::stderr().write_all(line.as_bytes()).expect("standard error is writable");
}

/// Returns whether one of `programs` is not in `PATH`, and then reports the current test as skipped.
#[must_use]
pub fn if_missing(programs: &[&str]) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let is_missing = |program: &&&str| !std::env::split_paths(&path).any(|dir| dir.join(program).is_file());
    programs.iter().find(is_missing).map(|program| for_lack_of(program)).is_some()
}
