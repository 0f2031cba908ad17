//! What the benchmark programs share. `scripts/bench.sh` builds and runs them.
//!
//! | program in `src/bin/` | measures |
//! |---|---|
//! | `bench-control` | control nodes, beside etcd |
//! | `bench-migration` | data nodes under load: migrations, splits, and availability during faults |
//! | `bench-placement` | the planner, within one process |
//! | `bench-route` | key routing, within one process |

pub mod figures;
pub mod machine;
pub mod program;
pub mod random;
