//! Has no code. Every package with tests names this one as a dev-dependency.
//!
//! Cargo enables the union of the features that the selected packages need. So `cargo test -p NAME`, `cargo test` and
//! `cargo test --workspace` would each compile most dependencies again. This package's manifest enables every feature in which
//! they would differ, and `tests/tidy.rs` reports any that is missing.
