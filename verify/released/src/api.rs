//! Every public item of each release, used as a program could use it. `freeze.py` generates the included files.

#![allow(warnings, clippy::all, clippy::pedantic, clippy::restriction, reason = "generated")]

use ruvector_cluster as control;
use ruvector_cluster_client as client;
use ruvector_cluster_process as process;
use ruvector_cluster_raft as raft;
use ruvector_cluster_security as security;
use ruvector_cluster_storage as storage;

include!("../api/443464f.api");
include!("../api/296cfed.api");
include!("../api/ed5a948.api");
include!("../api/12ee7d1.api");
include!("../api/4d09a5e.api");
