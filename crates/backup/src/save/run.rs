//! Saves collections one after another, and keeps the failure of one from affecting the others.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::{Context, bail, ensure};
use ruvector_cluster_protocol::ids::{CollectionId, ShardId};
use ruvector_cluster_protocol::map::CompactMap;
use ruvector_cluster_protocol::wire::{CollectionRecord, Time, UnfinishedRestore};
use tokio::time::{Duration, Instant, timeout};

use super::draft::{Draft, Pieces};
use super::removal::{leave_out, remove_collection};
use super::transfer::Transfer;
use super::{BRIEF_WAIT, OnLost};
use crate::catalog::history::names_of;
use crate::catalog::retention::Standing;
use crate::client::{Client, RequestError};
use crate::cluster::Cluster;
use crate::folder::{Entry, Folder};
use crate::manifest::{Header, Plan, Saved, Totals, new_token};
use crate::pace::LoadLimits;
use crate::progress::{Progress, counted, print_line};
use crate::source::{Source, lineages_of, live_primary, pieces_of};
use crate::store::{Store, StoreError};

/// An older map is read again before the next collection. A map may be large, and the collections many.
const MAX_MAP_AGE: Duration = Duration::from_secs(30);
/// How many failed collections the final error names.
const NAMED_FAILURES: usize = 10;
/// Ends the errors that leave a backup unfinished.
const REPEAT: &str = "repeat the command, or add --resume to only finish this backup";

/// What became of a collection.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Complete,
    Failed,
    /// It was dropped, and its folder no longer lists it.
    LeftOut,
}

pub(super) struct Run {
    pub(super) cluster: Cluster,
    pub(super) store: Store,
    transfer: Transfer,
    map: Arc<CompactMap>,
    /// When the map is read again.
    map_due: Instant,
    /// The approximate number of rows in each collection.
    sizes: BTreeMap<CollectionId, u64>,
    /// Whether a request has waited out `--retry-for`. Later collections then don't wait for a shard without a primary.
    has_waited: bool,
    /// Whether no data node could describe the previous collection. The next one then waits only briefly for that.
    is_cut_off: bool,
    /// The values of `--collection`.
    requested: Vec<String>,
    complete: BTreeMap<CollectionId, Totals>,
    failed: Vec<String>,
}

impl Run {
    pub(super) async fn start(
        cluster: Cluster,
        store: Store,
        pace: LoadLimits,
        on_lost: OnLost,
        header: &Header,
    ) -> anyhow::Result<Self> {
        Ok(Self {
            transfer: Transfer { pace, limiter: pace.limiter(), on_lost, noun: cluster.kind.noun() },
            map: Arc::new(cluster.map().await?),
            map_due: Instant::now() + MAX_MAP_AGE,
            sizes: cluster.collections.iter().filter_map(|one| Some((one.record.id, one.vectors?))).collect(),
            has_waited: false,
            is_cut_off: false,
            requested: header.requested.clone(),
            complete: BTreeMap::new(),
            failed: Vec::new(),
            cluster,
            store,
        })
    }

    /// Whether the cluster still has this collection. After a restore of the control plane, another may have its id.
    pub(super) fn exists(&self, record: &CollectionRecord) -> bool {
        let now = self.map.collection(&format!("@{}", record.id));
        now.is_some_and(|now| now.record.is_none_or(|now| now.created == record.created))
    }

    /// Returns the standing of a collection that the run has not saved.
    pub(super) fn standing(&self, record: &CollectionRecord) -> Standing {
        let now = self.map.collection_by_id(record.id);
        if self.exists(record) {
            Standing::Present
        } else if now.and_then(|now| now.record).is_some_and(|now| now.created == record.created) {
            Standing::Gone
        } else {
            Standing::Purged
        }
    }

    /// Whether a collection is dropped, and a backup is whole without it. If another has one of its names, the rows have moved.
    fn is_dispensable(&self, record: &CollectionRecord) -> bool {
        let is_needed = |name: &String| self.map.collection(name).is_some();
        !self.exists(record)
            && !names_of(record).any(is_needed)
            && !self.requested.iter().any(|name| record.has_name(name))
    }

    /// Returns the approximate number of rows in a collection, unless it is dropped, or a primary has not reported.
    pub(super) fn rows_in(&self, record: &CollectionRecord) -> Option<u64> {
        if self.exists(record) { self.sizes.get(&record.id).copied() } else { None }
    }

    pub(super) fn has_failed(&self) -> bool {
        !self.failed.is_empty()
    }

    /// Whether the backup of a collection would get as far as its plan. An earlier failure leaves no file that the next run sees.
    pub(super) async fn can_begin(&self, record: &CollectionRecord) -> bool {
        self.listed_restores(record.id).is_empty()
            && matches!(timeout(BRIEF_WAIT, self.cluster.describe(record.id)).await, Ok(Ok(_)))
    }

    /// Puts small collections first, so that one which takes days doesn't delay the others.
    pub(super) fn in_order(&self, records: &[CollectionRecord]) -> Vec<CollectionRecord> {
        let mut records = records.to_vec();
        records.sort_by_key(|record| self.sizes.get(&record.id).copied().unwrap_or(u64::MAX));
        records
    }

    /// Starts or resumes the backup of a collection in `folder`. Fails only if the store does, since no other collection could
    /// then be saved either.
    pub(super) async fn save(
        &mut self,
        folder: &mut Folder,
        record: &CollectionRecord,
    ) -> anyhow::Result<Outcome> {
        self.refresh_map().await;
        let name = &record.name;
        // The run may have finished an older backup of it, which doesn't count.
        self.complete.remove(&record.id);
        match self.try_save(folder, record).await {
            Ok((saved, totals)) => {
                folder.entries.retain(|entry| entry.saved.collection.id != record.id);
                folder.entries.push(Entry { saved, totals: Some(totals) });
                self.count(record, folder.header.began_at, totals).await;
                Ok(Outcome::Complete)
            }
            Err(error) if error.is::<StoreError>() => {
                Err(error.context(format!("stopped in {name} ({REPEAT})")))
            }
            Err(mut error) => {
                // The cause may be a drop, or a failover.
                self.map_due = Instant::now();
                self.refresh_map().await;
                if self.is_dispensable(record) {
                    let Err(cause) = leave_out(&self.store, folder, record.id).await else {
                        print_line(&format!(
                            "warning: {name} is left out, since it was dropped before it was saved"
                        ));
                        return Ok(Outcome::LeftOut);
                    };
                    error = cause.context("it was dropped, but cannot be left out");
                }
                self.has_waited |= has_given_up(&error);
                print_line(&format!("error: {name}: {error:#}"));
                self.failed.push(name.clone());
                Ok(Outcome::Failed)
            }
        }
    }

    /// An outdated map still gives valid pieces, so the backup continues if this fails.
    async fn refresh_map(&mut self) {
        if Instant::now() >= self.map_due {
            if let Ok(Ok(map)) = timeout(BRIEF_WAIT, self.cluster.map()).await {
                self.map = Arc::new(map);
            }
            self.map_due = Instant::now() + MAX_MAP_AGE;
        }
    }

    async fn try_save(
        &mut self,
        folder: &Folder,
        record: &CollectionRecord,
    ) -> anyhow::Result<(Saved, Totals)> {
        ensure!(self.exists(record), "it was dropped before it was saved");
        self.check_restores(record.id).await?;
        let limit = if self.is_cut_off { BRIEF_WAIT } else { Duration::MAX };
        let planned =
            timeout(limit, self.plan(record)).await.context("the data nodes still don't respond")?;
        self.is_cut_off = planned.as_ref().is_err_and(has_given_up);
        let (client, plan) = planned?;
        let draft = Draft::open(&self.store, folder, plan).await?;
        if self.has_waited
            && let Some(shard) = self.shard_without_primary(record.id)
        {
            bail!("shard {shard} has no live primary: `ruvector-cluster health` shows why");
        }
        let ledger = draft.recover(self.transfer.on_lost).await?;
        let (name, noun, rows) = (&record.name, self.transfer.noun, ledger.totals.rows);
        if draft.is_resumed {
            let began_at = folder.header.began_at;
            print_line(&format!(
                "{name}: resuming the backup that began at {began_at}, with {}",
                counted(rows, noun)
            ));
        }
        let expected = self.sizes.get(&record.id).map(|total| total.saturating_sub(rows));
        let progress = Progress::start(&format!("{name}: saved")).counting(noun).of(expected);
        let source = Source::new(self.cluster.kind, client, record.id, Arc::clone(&self.map));
        let ledger = self.transfer.run(&draft, source, ledger, progress).await?;
        if let Err(error) = self.check_restores(record.id).await {
            // A resume would take these rows for the whole collection.
            remove_collection(&self.store, folder, &draft.plan.saved).await?;
            return Err(error);
        }
        let totals = draft.complete(ledger).await?;
        Ok((draft.plan.saved, totals))
    }

    /// Returns the collection's unfinished restores at the start of the run.
    fn listed_restores(&self, id: CollectionId) -> &[UnfinishedRestore] {
        let listed = self.cluster.collections.iter().find(|one| one.record.id == id);
        listed.map_or(&[], |one| one.unfinished_restores.as_slice())
    }

    /// Fails if the collection has an unfinished restore. Without a quorum, the last known state counts.
    async fn check_restores(&self, id: CollectionId) -> anyhow::Result<()> {
        let reference = format!("@{id}");
        let restores = match timeout(BRIEF_WAIT, self.cluster.control.collection(&reference, 0)).await {
            Ok(Ok(collection)) => collection.unfinished_restores,
            Ok(Err(_)) | Err(_) => self.listed_restores(id).to_vec(),
        };
        let Some(UnfinishedRestore { backup, .. }) = restores.first() else { return Ok(()) };
        bail!(
            "its restore from the backup {backup} is unfinished: let that end, repeat it if it was interrupted, or run \
             `ruvector-cluster collections abandon-restore @{id}`"
        )
    }

    fn shard_without_primary(&self, id: CollectionId) -> Option<ShardId> {
        let mut shards = self.map.collection_by_id(id)?.shards().map(|shard| shard.id);
        shards.find(|shard| live_primary(&self.map, *shard).is_none())
    }

    async fn plan(&self, record: &CollectionRecord) -> anyhow::Result<(Client, Plan<Pieces>)> {
        let (layout, config) = self.cluster.describe(record.id).await.context("cannot read its config")?;
        let (client, pieces) = (self.cluster.client_of(record.id).await?, pieces_of(&self.map, record.id)?);
        let mut collection = record.clone();
        if record.id.is_default() {
            collection.config = config;
        }
        let saved = Saved { collection, shards: pieces.len() as u64, layout, token: new_token()? };
        let lineages = lineages_of(&self.map, record.id, &pieces);
        Ok((client, Plan { saved, generation: self.map.generation, pieces, lineages }))
    }

    /// Counts a complete collection for the summary, and reports it to the cluster.
    pub(super) async fn count(&mut self, record: &CollectionRecord, began_at: Time, totals: Totals) {
        self.complete.insert(record.id, totals);
        self.report(record, began_at, totals).await;
    }

    /// Reports a complete backup to the cluster, unless it lacks rows. A repeated report changes nothing.
    pub(super) async fn report(&self, record: &CollectionRecord, began_at: Time, totals: Totals) {
        if totals.lost > 0 || !self.exists(record) {
            return;
        }
        let cause = match timeout(BRIEF_WAIT, self.cluster.control.record_backup(record.id, began_at)).await {
            Ok(Ok(_)) => return,
            Ok(Err(error)) => error.to_string(),
            Err(_) => "the control nodes did not respond".to_owned(),
        };
        print_line(&format!("warning: the cluster has not recorded the backup of {}: {cause}", record.name));
    }

    /// Describes what is saved. Fails if a collection is incomplete.
    pub(super) fn summary(&self) -> anyhow::Result<String> {
        let (failed, noun) = (self.failed.len(), self.transfer.noun);
        let collections = counted((self.complete.len() + failed) as u64, "collection");
        ensure!(
            failed == 0,
            "{failed} of {collections} {} incomplete: {}{}; {REPEAT}{}",
            if failed == 1 { "is" } else { "are" },
            self.failed[..failed.min(NAMED_FAILURES)].join(", "),
            if failed > NAMED_FAILURES { " and others" } else { "" },
            if self.complete.is_empty() {
                ""
            } else {
                "; `restore --collection NAME` restores a complete one"
            }
        );
        let mut sum = Totals::default();
        self.complete.values().for_each(|totals| sum += *totals);
        let text = format!("{} in {collections}, {:.1} MB", counted(sum.rows, noun), sum.bytes as f64 / 1e6);
        Ok(match sum.lost {
            0 => text,
            lost => format!("{text}, without {}", counted(lost, &format!("lost {noun}"))),
        })
    }
}

/// Whether a request has waited out `--retry-for`.
fn has_given_up(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(RequestError::Transient(_)))
}
