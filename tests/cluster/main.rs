//! Tests the cluster's guarantees on processes of the built binaries, while control nodes and data nodes are killed and paused.

#![allow(clippy::unwrap_used, reason = "a test that meets an error has failed")]

#[path = "../support/harness.rs"]
mod support;

mod apart;
mod bootstrap;
mod fencing;
mod gossip;
mod hundred_lines;
mod keys;
mod kill_while_opening;
mod leader_kill;
mod lost_founder;
mod member_mistakes;
mod members;
mod names;
mod no_quorum;
mod operator;
mod phase_faults;
mod power_failure;
mod racks;
mod replication_factor;
mod restart;
mod restored;
mod rolling_data_nodes;
mod rolling_restart;
mod set_back;
mod splits;
mod state_hash;
mod unfit;
mod wiped_node;
