//! The fault `index-damage`: the index that a move or a repair transfers is damaged, or its transfer is cut off.
//!
//! A copy sends its saved index file unchecked, so damage to that file reaches the target. If only the primary's file is damaged,
//! the target fetches a replica's. If all are, it builds its own index. To cut a transfer off, the fault blocks the primary's reads
//! of the file, and kills one end once a read waits.
//!
//! The migration must end, every search must be right, and each copy must end up with a working index. The fault counts only if
//! the target's log or the blocked read shows that it hit a transfer.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Error, Result, bail};
use reqwest::Method;
use ruvector_cluster_faults::stalls::Stall;
use ruvector_cluster_protocol::wire::MapShard;
use ruvector_cluster_witness::poll::until_ok;
use ruvector_cluster_witness::{ApiRequest, HistoryRecorder, SharedRng};
use serde_json::json;

use super::outage::{get, healthy_map, wait_for_baseline};
use super::{Faults, Kind};
use crate::cluster::{Cluster, POLL_INTERVAL, RECOVERY_TIMEOUT};
use crate::indexed::Indexed;

const ENDS: &str = "a migration ends although the transfer of its index fails";
const INDEXED: &str = "every copy gets an index";
const CHECKED: &str = "a target installs no damaged index";
/// What a target logs.
const INSTALLED: &str = "installed the index of another copy";
const REFUSED: &str = "cannot use the index of another copy";
/// An attempt misses if balancing changes the primary, or the primary saves its index again.
const ATTEMPTS: usize = 4;

/// What happens to a transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Harm {
    FlippedBit,
    Truncated,
    /// Some links are garbage, but the file's checksum is right.
    BadLinks,
    PrimaryKilled,
    TargetKilled,
}

impl Harm {
    const ALL: [Self; 5] =
        [Self::FlippedBit, Self::PrimaryKilled, Self::BadLinks, Self::Truncated, Self::TargetKilled];

    /// Returns the content of a file after this harm.
    fn damage(self, intact: &[u8], rng: &SharedRng) -> Vec<u8> {
        let (mut bytes, at) = (intact.to_vec(), rng.between(1, intact.len() as u64 - 1) as usize);
        match self {
            Self::FlippedBit => bytes[at] ^= 1 << rng.between(0, 7),
            Self::Truncated => bytes.truncate(at),
            Self::BadLinks => {
                // The links take the first fifth of the file, and those of one vector under 512 bytes.
                bytes[at / 8..][..512].fill_with(|| rng.bits() as u8);
                let (content, checksum) = bytes.split_last_chunk_mut().expect("it has over 512 bytes");
                *checksum = crc32fast::hash(content).to_le_bytes();
            }
            Self::PrimaryKilled | Self::TargetKilled => {}
        }
        bytes
    }
}

/// One migration of the indexed shard.
#[derive(Debug)]
struct Transfer {
    harm: Harm,
    primary: String,
    /// The saved indexes to damage, each with its node.
    files: Vec<(String, PathBuf)>,
    /// The node whose copy is replaced.
    source: String,
    target: String,
    /// Whether the source is killed, so that the leader starts the migration.
    is_repair: bool,
}

impl Faults {
    /// Harms one transfer, and waits until the cluster has recovered.
    pub(crate) async fn run_index_damage(&mut self, cluster: &mut Cluster, indexed: &Indexed) -> Result<()> {
        self.wait_for_splits(cluster).await;
        // The harms take turns, so that any two in a row include a damaged file.
        let turn = cluster.config.seed.wrapping_add(self.harmed_transfers.values().sum());
        let harm = Harm::ALL[turn as usize % Harm::ALL.len()];
        for _ in 0..ATTEMPTS {
            if wait_for_baseline(cluster).await.is_none() {
                return Ok(());
            }
            let choose = async || self.choose_transfer(cluster, indexed, harm).await;
            let transfer = until_ok(RECOVERY_TIMEOUT, POLL_INTERVAL, choose).await?;
            cluster.log(&format!("index-damage: {transfer:?}"));
            let was_hit = match harm {
                Harm::FlippedBit | Harm::Truncated | Harm::BadLinks => {
                    transfer.send_damaged(cluster, indexed, &self.rng).await?
                }
                Harm::PrimaryKilled | Harm::TargetKilled => transfer.cut_off(cluster, indexed).await?,
            };
            cluster.heal()?;
            search_until(cluster, indexed, ENDS, async || healthy_map(cluster).await.map(drop)).await?;
            search_until(cluster, indexed, INDEXED, async || check_indexes(cluster, indexed).await).await?;
            cluster.check_processes();
            if was_hit || cluster.recorder.has_violation() {
                *self.counts.entry(Kind::IndexDamage).or_default() += 1;
                *self.harmed_transfers.entry(harm).or_default() += u64::from(was_hit);
                cluster.recorder.recovered();
                return Ok(());
            }
        }
        bail!(
            "index-damage ({harm:?}) hit no transfer in {ATTEMPTS} migrations: do the data nodes transfer indexes?"
        )
    }

    async fn choose_transfer(&self, cluster: &Cluster, indexed: &Indexed, harm: Harm) -> Result<Transfer> {
        let shard = placement(cluster, indexed).await.map_err(Error::msg)?;
        let primary = shard.primary.as_ref().context("the shard has no primary")?.to_string();
        let saved = |node: String| indexed.saved_index(cluster, &node).map(|file| (node, file));
        let files: Option<Vec<_>> = shard.in_sync.iter().map(ToString::to_string).map(saved).collect();
        let mut files = files.context("a copy has not saved its index")?;
        if self.rng.per_mille(500) {
            files.retain(|(node, _)| *node == primary);
        }
        let target = cluster.data_nodes()?.names().into_iter().find(|name| !is_in_sync(&shard, name));
        let is_repair = self.rng.per_mille(300);
        let source = self.rng.pick(if is_repair { &shard.replicas } else { &shard.in_sync });
        let (source, target) = source.zip(target).context("the shard has no source or no target")?;
        Ok(Transfer { harm, primary, files, source: source.to_string(), target, is_repair })
    }
}

impl Transfer {
    async fn start(&self, cluster: &mut Cluster, indexed: &Indexed) -> Result<()> {
        if self.is_repair {
            return kill(cluster, &self.source);
        }
        let body = json!({"shard": indexed.shard, "from": self.source, "to": self.target});
        let request = ApiRequest::write(Method::POST, "/v1/migrations", Some(body));
        let accepted =
            cluster.retry_until(&request, RECOVERY_TIMEOUT, |response| response.status == 202).await;
        accepted.map(drop).map_err(Error::msg)
    }

    async fn has_arrived(&self, cluster: &Cluster, indexed: &Indexed) -> Result<(), String> {
        let shard = placement(cluster, indexed).await?;
        if is_in_sync(&shard, &self.target) { Ok(()) } else { Err(format!("{self:?}: {shard:?}")) }
    }

    /// Migrates the shard while the files are damaged. Returns whether the target has refused an index.
    async fn send_damaged(&self, cluster: &mut Cluster, indexed: &Indexed, rng: &SharedRng) -> Result<bool> {
        let at = cluster.data_nodes()?.position(&self.target)?;
        let (_, log_start) = cluster.data_nodes_mut()?.process(at).log_from(0);
        let mut contents = Vec::new();
        for (_, file) in &self.files {
            let intact = fs::read(file)?;
            let damaged = self.harm.damage(&intact, rng);
            replace(cluster, file, &damaged)?;
            contents.push((intact, damaged));
        }
        self.start(cluster, indexed).await?;
        search_until(cluster, indexed, ENDS, async || self.has_arrived(cluster, indexed).await).await?;
        // A repair doesn't wait for the index.
        search_until(cluster, indexed, INDEXED, async || check_indexes(cluster, indexed).await).await?;

        let (log, _) = cluster.data_nodes_mut()?.process(at).log_from(log_start);
        let has_logged =
            |text: &str, node: &str| log.contains(&format!("{text} shard={} from={node} ", indexed.shard));
        for ((node, file), (intact, damaged)) in self.files.iter().zip(contents) {
            // Otherwise the node has saved its index again, or has deleted its copy.
            if fs::read(file).is_ok_and(|bytes| bytes == damaged) {
                if has_logged(INSTALLED, node) {
                    cluster.recorder.violation(CHECKED, format!("that of {node}: {self:?}"));
                }
                replace(cluster, file, &intact).ok();
            }
        }
        Ok(self.files.iter().any(|(node, _)| has_logged(REFUSED, node)))
    }

    /// Migrates the shard, and kills a node while the primary reads its index. Returns whether it came to that.
    async fn cut_off(&self, cluster: &mut Cluster, indexed: &Indexed) -> Result<bool> {
        cluster.data_nodes()?.stalls()?.begin(&self.primary, Stall::IndexReads)?;
        self.start(cluster, indexed).await?;
        let stalls = cluster.data_nodes()?.stalls()?;
        let is_blocked_or_done = async || {
            if stalls.has_delayed(&self.primary) {
                return Ok(());
            }
            self.has_arrived(cluster, indexed).await?;
            check_indexes(cluster, indexed).await
        };
        search_until(cluster, indexed, ENDS, is_blocked_or_done).await?;
        let is_blocked = stalls.has_delayed(&self.primary);
        if is_blocked {
            kill(cluster, if self.harm == Harm::PrimaryKilled { &self.primary } else { &self.target })?;
        }
        Ok(is_blocked)
    }
}

/// Replaces a file atomically, so that the node never reads a part of it.
fn replace(cluster: &Cluster, file: &Path, bytes: &[u8]) -> std::io::Result<()> {
    let draft = cluster.config.work.join("index.draft");
    fs::write(&draft, bytes)?;
    fs::rename(draft, file)
}

fn kill(cluster: &mut Cluster, name: &str) -> Result<()> {
    let nodes = cluster.data_nodes_mut()?;
    nodes.check();
    nodes.kill_at(nodes.position(name)?);
    Ok(())
}

async fn placement(cluster: &Cluster, indexed: &Indexed) -> Result<MapShard, String> {
    serde_json::from_value(get(cluster, &format!("/v1/shards/{}", indexed.shard)).await?)
        .map_err(|error| error.to_string())
}

fn is_in_sync(shard: &MapShard, name: &str) -> bool {
    shard.in_sync.iter().any(|node| node.as_str() == name)
}

/// Checks the index of each in-sync copy.
async fn check_indexes(cluster: &Cluster, indexed: &Indexed) -> Result<(), String> {
    let shard = placement(cluster, indexed).await?;
    for (name, addr) in cluster.vectors.iter().flat_map(|nodes| nodes.names().into_iter().zip(nodes.addrs()))
    {
        if is_in_sync(&shard, &name) {
            indexed.check_index(cluster, &addr).await?;
        }
    }
    Ok(())
}

/// Checks searches at all data nodes until `condition` holds. On a timeout, records a violation of `rule`.
async fn search_until(
    cluster: &Cluster,
    indexed: &Indexed,
    rule: &'static str,
    condition: impl AsyncFn() -> Result<(), String>,
) -> Result<()> {
    let addrs = cluster.data_nodes()?.addrs();
    let mut turns = addrs.iter().flat_map(|addr| [(addr, "linearizable"), (addr, "stale")]).cycle();
    let attempt = async || {
        if let Some((addr, consistency)) = turns.next() {
            // A request may fail while a node is down.
            indexed.search(cluster, addr, consistency).await.ok();
        }
        if cluster.recorder.has_violation() { Ok(()) } else { condition().await }
    };
    if let Err(why) = until_ok(RECOVERY_TIMEOUT, POLL_INTERVAL, attempt).await {
        cluster.recorder.violation(rule, why);
    }
    Ok(())
}
