//! Fetches the index of each newly filled copy from another copy, which costs far less than building it
//! (crates/data-node/PROTOCOL.md, "Indexes").
//!
//! This runs outside the replication protocol. That is safe because an index is a cache: the database checks the file, and uses
//! only the parts that match its own rows. After any failure, the database builds its index itself.
//!
//! Invariant: a database defers its indexing only while [`IndexTransfers::follow`] runs for it. Once the copy is full, each wait
//! for another node has a timeout.

mod source;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt as _};
use prometheus_client::metrics::counter::Counter;
use ruvector_cluster_protocol::causes::with_causes;
use ruvector_cluster_protocol::clock::{Clock as _, SystemClock};
use ruvector_cluster_protocol::ids::{NodeId, ShardId};
use ruvector_cluster_protocol::map::MapCache;
use ruvector_cluster_protocol::metrics::Scrape;
use ruvector_cluster_protocol::wire::{IndexBacklog, NodeAddr, Role};
use tokio::sync::Semaphore;
use tokio::time::sleep;

use crate::copies::{Blocking, CopyStore as _};
use crate::peers::{Peers, Timeouts};
use crate::replica::pace::TransferSize;
use crate::storage::journaled::Kept;
use crate::storage::journaled::index_files::Incoming;
use crate::storage::node_store::NodeCopies;
use crate::storage::search_fault;
use crate::store::ShardStore;
use crate::store::index;
use crate::store::row::StoreFault;
use source::{MAX_PART_BYTES, Offer, Offers, Part, PartCall};

/// How often a transfer checks on its copy and its source.
const POLL: Duration = Duration::from_millis(25);
/// A node that returns may refill all its copies at once, and each import needs memory and a core.
const MAX_FETCHES: usize = 4;
/// The same as for replication messages.
const PART_TIMEOUTS: Timeouts = Timeouts { idle_ms: 3_000, total_ms: 60_000 };
/// A source is given up after this many failed calls in a row.
const MAX_FAILURES: u32 = 4;
const RETRY: Duration = Duration::from_millis(250);
/// Saving or importing an index may take this long, and a second more for each 10 MB of rows.
const STEP_TIMEOUT_MS: u64 = 30_000;
const STEP_BYTES_PER_MS: u64 = 10_000;
const STOPPED: &str = "the call to the database did not return";

type Store<S> = Blocking<Kept<S>>;

/// The index transfers to and from a node.
pub(crate) struct IndexTransfers<S: ShardStore> {
    node: NodeId,
    copies: Arc<NodeCopies<S>>,
    peers: Peers,
    map: MapCache,
    fetches: Semaphore,
    /// The copies that are fetching an index, with the bytes that each has received, and when its next step is overdue.
    received: Mutex<BTreeMap<ShardId, (u64, u64)>>,
    offers: Mutex<Offers>,
    installed: Counter,
    failed: Counter,
}

impl<S: ShardStore> IndexTransfers<S> {
    pub(crate) fn new(node: &NodeId, copies: &Arc<NodeCopies<S>>, peers: &Peers, map: &MapCache) -> Self {
        Self {
            node: node.clone(),
            copies: copies.clone(),
            peers: peers.clone(),
            map: map.clone(),
            fetches: Semaphore::new(MAX_FETCHES),
            received: Mutex::default(),
            offers: Mutex::default(),
            installed: Counter::default(),
            failed: Counter::default(),
        }
    }

    /// Runs until it is dropped.
    pub(crate) async fn run(&self) {
        tokio::join!(self.follow_fills(), self.expire_offers());
    }

    /// Lists the full copies whose index is not ready. Returns `None` if no copy has an index.
    pub(crate) fn backlogs(&self) -> Option<Vec<IndexBacklog>> {
        let mut backlogs = search_fault::backlogs(&self.copies)?;
        let (received, now_ms) = (lock(&self.received), SystemClock.boot_ms());
        for backlog in &mut backlogs {
            // The leader waits for as long as a transfer is reported, and a call of the database may never return.
            let transfer = received.get(&backlog.shard).filter(|(_, overdue_ms)| now_ms < *overdue_ms);
            backlog.received_bytes = transfer.map(|(bytes, _)| *bytes);
        }
        Some(backlogs)
    }

    pub(crate) fn add_metrics(&self, scrape: &mut Scrape) {
        let cold = self.backlogs().map_or(0, |backlogs| backlogs.len() as u64);
        scrape.gauge("node_cold_copies", "Full copies whose index is not ready", cold);
        scrape.add(
            "node_index_transfers",
            "Indexes that were installed from other copies",
            self.installed.clone(),
        );
        let help = "Indexes of other copies that could not be fetched or used";
        scrape.add("node_index_transfer_failures", help, self.failed.clone());
    }

    async fn follow_fills(&self) {
        let (mut followed, mut running) = (BTreeSet::new(), FuturesUnordered::new());
        loop {
            tokio::select! {
                shard = self.copies.fills().next(|shard| !followed.contains(shard)) => {
                    followed.insert(shard);
                    running.push(async move {
                        self.follow(shard).await;
                        shard
                    });
                }
                Some(shard) = running.next() => {
                    followed.remove(&shard);
                }
            }
        }
    }

    /// Keeps a copy from indexing until it is full, and then fetches its index.
    async fn follow(&self, shard: ShardId) {
        let Some(store) = self.copies.store(shard) else { return };
        let kept = store.inner();
        // The state machine is ahead of the store, both when a fill begins and when it ends.
        let is_full = || {
            self.copies.status(shard).is_some_and(|status| !status.filling) && kept.inspect(|_| ()).is_some()
        };
        while self.is_assigned(shard) {
            if kept.with_database(|database| index::optional(database).is_some()) == Some(false) {
                return;
            }
            // Repeated, since the database may be created or replaced meanwhile.
            kept.with_database(|database| index::defer(database, true));
            if is_full() {
                self.fetch_if_lacking(shard, &store).await;
                break;
            }
            sleep(POLL).await;
        }
        kept.with_database(|database| index::defer(database, false));
    }

    fn note_progress(&self, shard: ShardId, store: &Store<S>, bytes: u64) {
        let overdue_ms = SystemClock.boot_ms() + step_timeout_ms(store);
        lock(&self.received).insert(shard, (bytes, overdue_ms));
    }

    fn is_assigned(&self, shard: ShardId) -> bool {
        self.copies.status(shard).and_then(|status| status.role).is_some_and(|role| role != Role::Retiring)
    }

    /// Returns the other in-sync copies. The primary comes first, since it is the least likely to be cold.
    fn sources(&self, shard: ShardId) -> Vec<NodeAddr> {
        let map = self.map.get();
        let Some(shard) = map.as_ref().and_then(|map| map.shard(shard)) else { return Vec::new() };
        let others = shard.in_sync().filter(|node| *node.id != self.node);
        let mut sources: Vec<_> = others
            .filter_map(|node| Some(NodeAddr { node: node.id.clone(), addr: node.addr()?.to_owned() }))
            .collect();
        sources.sort_by_key(|source| shard.primary().is_none_or(|primary| *primary.id != source.node));
        sources
    }

    async fn fetch_if_lacking(&self, shard: ShardId, store: &Store<S>) {
        if store.run(Kept::lacks_index).await != Some(true) {
            return;
        }
        self.note_progress(shard, store, 0);
        let (_permit, mut tried) = (self.fetches.acquire().await, Vec::new());
        // A repair doesn't wait for the index, so the shard's copies may change meanwhile.
        while let Some(source) = self.sources(shard).into_iter().find(|source| !tried.contains(source))
            && self.is_assigned(shard)
            && store.inner().check_fetch(SystemClock.boot_ms()).is_ok()
        {
            let (from, begun_ms) = (&source.node, SystemClock.boot_ms());
            self.note_progress(shard, store, 0);
            match self.fetch(shard, store, &source).await {
                Ok(Some(bytes)) => {
                    self.installed.inc();
                    let took_ms = SystemClock.boot_ms().saturating_sub(begun_ms);
                    tracing::info!(%shard, %from, bytes, took_ms, "installed the index of another copy");
                    break;
                }
                Ok(None) => tracing::info!(%shard, %from, "another copy has no index to send"),
                Err(error) => {
                    self.failed.inc();
                    let error = with_causes(&*error);
                    tracing::warn!(%shard, %from, error, "cannot use the index of another copy");
                }
            }
            tried.push(source);
        }
        lock(&self.received).remove(&shard);
    }

    /// Returns the size of the installed index, or `None` if the source has none.
    async fn fetch(
        &self,
        shard: ShardId,
        store: &Store<S>,
        source: &NodeAddr,
    ) -> Result<Option<u64>, StoreFault> {
        let begun_ms = SystemClock.boot_ms();
        let Some(offer) = self.request_offer(shard, store, source).await? else { return Ok(None) };
        let incoming = store.run(move |kept| kept.receive_index(offer.bytes, begun_ms));
        let incoming = Arc::new(incoming.await.ok_or(STOPPED)??);
        let downloaded = self.download(shard, store, (source, offer), &incoming).await;
        let import = store.run(move |kept| {
            let imported = downloaded.and_then(|()| kept.import_index(&incoming));
            incoming.remove();
            imported
        });
        import.await.ok_or(STOPPED)?.map(|()| Some(offer.bytes))
    }

    async fn request_offer(
        &self,
        shard: ShardId,
        store: &Store<S>,
        source: &NodeAddr,
    ) -> Result<Option<Offer>, StoreFault> {
        let total_ms = step_timeout_ms(store);
        let (path, timeouts) = (format!("shards/{shard}/index"), Timeouts { idle_ms: total_ms, total_ms });
        // That timeout can be long. A source whose disk hangs leaves the in-sync set sooner.
        let obsolete = async {
            while self.is_assigned(shard) && self.sources(shard).contains(source) {
                sleep(POLL).await;
            }
        };
        tokio::select! {
            offer = self.peers.post(&source.node, &source.addr, &path, &(), timeouts) => Ok(offer?),
            () = obsolete => Err("one of the two copies has left the shard".into()),
        }
    }

    async fn download(
        &self,
        shard: ShardId,
        store: &Store<S>,
        (source, offer): (&NodeAddr, Offer),
        incoming: &Arc<Incoming>,
    ) -> Result<(), StoreFault> {
        let path = format!("shards/{shard}/index-part");
        let mut pace = TransferSize::careful(MAX_PART_BYTES);
        let (mut offset, mut failures) = (0, 0);
        while offset < offer.bytes {
            if !self.is_assigned(shard) {
                return Err("this copy has left the shard".into());
            }
            store.inner().check_fetch(incoming.begun_ms)?;
            let (call, begun_ms) =
                (PartCall { offer: offer.id, offset, max_bytes: pace.bytes() }, SystemClock.boot_ms());
            let part = match self.peers.post(&source.node, &source.addr, &path, &call, PART_TIMEOUTS).await {
                Ok(Part { bytes }) => {
                    bytes.filter(|part| !part.is_empty()).ok_or("the source cannot read it")?
                }
                Err(error) if failures + 1 >= MAX_FAILURES => return Err(error.into()),
                Err(_) => {
                    failures += 1;
                    pace.failed(call.max_bytes);
                    sleep(RETRY).await;
                    continue;
                }
            };
            let (bytes, incoming) = (part.len() as u64, incoming.clone());
            pace.moved(bytes, SystemClock.boot_ms().saturating_sub(begun_ms));
            store.run(move |_| incoming.write(&part, offset)).await.ok_or(STOPPED)??;
            (offset, failures) = (offset + bytes, 0);
            self.note_progress(shard, store, offset);
        }
        Ok(())
    }
}

fn step_timeout_ms<S: ShardStore>(store: &Store<S>) -> u64 {
    STEP_TIMEOUT_MS + store.size().unwrap_or_default().bytes / STEP_BYTES_PER_MS
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // Every change leaves the data valid, so a panic elsewhere does no harm here.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
