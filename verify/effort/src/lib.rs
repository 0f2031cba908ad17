//! Gives slow tests and the demo less work in a debug build, whose code is several times slower. `scripts/test.sh --ci` and
//! `--full` use the profile `optimized`, and so do all the work.

/// Whether the product is compiled with optimization.
pub const IS_OPTIMIZED: bool = !matches!(env!("OPT_LEVEL").as_bytes(), b"0");

/// Returns the first amount in a debug build, and the second in an optimized one.
pub const fn quick_or_full<T: Copy>(quick: T, full: T) -> T {
    if IS_OPTIMIZED { full } else { quick }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_debug_profile_does_less_work() {
        let program = std::env::current_exe().unwrap();
        let is_debug = program.ancestors().any(|dir| dir.ends_with("debug"));
        assert!(is_debug || quick_or_full(1, 100) == 100, "{}", program.display());
    }
}
