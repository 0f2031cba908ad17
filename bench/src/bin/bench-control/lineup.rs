//! Runs this build, etcd and other builds side by side, so that no position in the comparison is an advantage.
//!
//! - Every build runs from a fresh copy of its binary, with the same flags. How a file was written decides how the kernel
//!   caches and maps it, so the linker's output may run at another speed than a copy of it.
//! - Each round starts new clusters, and warms them up. Every other round reverses the order of starts and of measurements,
//!   so an even number of rounds puts the first and the last system in the same positions.
//! - Before each measurement, the previous one's writes are flushed, and the leader is looked up again. A start or a load of
//!   another cluster can cause an election, and a follower would forward the requests without an error.
//!
//! While one cluster is measured, the others only send Raft heartbeats.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use ruvector_cluster_local::process::binary;
use ruvector_cluster_local::processes::Processes;

use crate::Compared;
use crate::client::Client;
use crate::clusters::{self, Cluster, DATA_NODES, System, alternating_order};
use crate::load::{self, Clients};
use crate::writes;

/// The index of this build in a lineup.
pub(crate) const THIS_BUILD: usize = 0;
/// The index of etcd. The other builds follow.
pub(crate) const ETCD: usize = 1;

/// The duration of the unmeasured write load, in which a new cluster grows its heap and its files.
const WARM_UP: Duration = Duration::from_secs(1);
const WARM_UP_CLIENTS: Clients = Clients::unshared(64);

/// The systems of a comparison.
pub(crate) struct Lineup {
    /// Their names in tables.
    pub(crate) titles: Vec<String>,
    /// The copy of each build's binary, and `None` for etcd.
    programs: Vec<Option<PathBuf>>,
}

impl Lineup {
    /// Copies the builds' binaries into the work directory.
    ///
    /// # Errors
    /// If a binary cannot be copied.
    pub(crate) fn new(options: &Compared) -> Result<Self> {
        let dirs = &options.common.dirs;
        let copy = |program: &Path, index: usize| {
            let copied = copy_program(program, &dirs.work_dir.join(format!("build{index}")));
            copied.with_context(|| format!("cannot copy {}", program.display()))
        };
        let this_build = copy(&binary(&dirs.bin_dir, "ruvector-cluster")?, THIS_BUILD)?;
        let mut programs = vec![Some(this_build), None];
        let mut titles = [System::Control, System::Etcd].map(|system| system.title().to_owned()).to_vec();
        for program in &options.compare {
            programs.push(Some(copy(program, programs.len())?));
            titles.push(program.display().to_string());
        }
        Ok(Self { titles, programs })
    }

    /// Returns the title and the binary of each build, without etcd.
    pub(crate) fn builds(&self) -> Vec<(&str, &Path)> {
        let systems = self.titles.iter().zip(&self.programs);
        systems.filter_map(|(title, program)| Some((title.as_str(), program.as_deref()?))).collect()
    }

    /// Starts and warms up a cluster of each system, with [`DATA_NODES`] records. Returns them in the order of the titles.
    ///
    /// # Errors
    /// If a cluster does not start or elects no leader, or a request fails.
    pub(crate) async fn start(
        &self,
        round: usize,
        client: &Client,
        processes: &mut Processes,
    ) -> Result<Vec<Cluster>> {
        let mut started = Vec::new();
        for index in alternating_order(round, self.programs.len()) {
            let cluster = match &self.programs[index] {
                Some(program) => {
                    let flags = clusters::control_args_for(clusters::SHARDS);
                    let cluster = clusters::start_build(client, processes, index, program, &flags).await?;
                    clusters::register(client, &cluster, DATA_NODES).await?;
                    clusters::wait_for_shards(client, &cluster).await?;
                    cluster
                }
                None => clusters::start_etcd(client, processes, &[]).await?,
            };
            load::run(&cluster.urls[0], writes::updates(cluster.system), WARM_UP_CLIENTS, WARM_UP).await?;
            started.push((index, cluster));
        }
        started.sort_by_key(|(index, _)| *index);
        Ok(started.into_iter().map(|(_, cluster)| cluster).collect())
    }

    /// Returns the measurements of a round in their order, as the indexes of a case and of a system.
    pub(crate) fn schedule(&self, round: usize, cases: usize) -> Vec<(usize, usize)> {
        let systems = alternating_order(round, self.titles.len());
        (0..cases).flat_map(|case| systems.iter().map(move |system| (case, *system))).collect()
    }

    /// Returns an empty list of results for each case and system.
    pub(crate) fn results<T>(&self, cases: usize) -> Vec<Vec<Vec<T>>> {
        (0..cases).map(|_| self.titles.iter().map(|_| Vec::new()).collect()).collect()
    }
}

/// Writes the bytes of `program` to a new file in `folder`. `fs::copy` might share the original's blocks instead.
fn copy_program(program: &Path, folder: &Path) -> std::io::Result<PathBuf> {
    fs::create_dir_all(folder)?;
    let copy = folder.join("ruvector-cluster");
    fs::write(&copy, fs::read(program)?)?;
    fs::set_permissions(&copy, Permissions::from_mode(0o755))?;
    Ok(copy)
}

/// Prepares a measurement of `cluster`: lets earlier background work finish, and moves the current leader to the front.
///
/// # Errors
/// If the cluster has no leader.
pub(crate) async fn settle(client: &Client, cluster: &mut Cluster) -> Result<()> {
    tokio::task::spawn_blocking(rustix::fs::sync).await?;
    tokio::time::sleep(clusters::PAUSE).await;
    let leader = cluster.names[0].clone();
    cluster.update_leader(client).await?;
    if cluster.names[0] != leader {
        eprintln!("the leadership has moved from {leader} to {}", cluster.names[0]);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_and_last_system_swap_positions_in_the_next_round() {
        let lineup = Lineup { titles: vec![String::new(); 3], programs: Vec::new() };
        assert_eq!(lineup.schedule(0, 2), [(0, 0), (0, 1), (0, 2), (1, 0), (1, 1), (1, 2)]);
        assert_eq!(lineup.schedule(1, 2), [(0, 2), (0, 1), (0, 0), (1, 2), (1, 1), (1, 0)]);
    }
}
