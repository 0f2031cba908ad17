//! Overloads control nodes of the built binary. These tests run one at a time, and apart from the other tests, which they would
//! starve.

mod crowds;
mod load;
