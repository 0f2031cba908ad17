//! Clusters in one process, over the in-memory network and over real sockets.

mod cluster;
mod crowd;
mod damage;
mod disk_use;
mod durability;
mod failover;
mod founding;
mod full_disk;
mod half_way;
mod installs;
mod life;
mod moved;
mod restored;
mod versions;

use cluster::{Cluster, eventually};
