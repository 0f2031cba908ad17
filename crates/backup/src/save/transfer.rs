//! Copies the remaining pieces of one collection into segments.
//!
//! Each worker reads one piece after another into its own segment, so a small piece costs one request and no file. It holds a
//! page, the segment that it fills, and the previous one while that is written.

use std::sync::Arc;

use anyhow::{Context, ensure};
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::OnLost;
use super::draft::{Draft, Pieces};
use super::ledger::Ledger;
use crate::kind::Page;
use crate::manifest::{Saved, new_token};
use crate::pace::{Limiter, LoadLimits};
use crate::progress::{Progress, describe_lost, print_line};
use crate::segment::{Builder, record_bytes};
use crate::source::{PAGE_BYTES, Source};
use crate::store::{Store, StoreError};

/// The most bytes of records in a segment, unless a single page has more.
const SEGMENT_BYTES: usize = 8 << 20;
/// Suffices for the index of most segments.
const INDEX_BYTES: usize = 64 << 10;
/// A segment that fills slowly is written after a tenth of the time so far, within these bounds. So a kill loses little work, and
/// a long backup has few small files.
const MIN_SEGMENT_AGE: Duration = Duration::from_secs(1);
const MAX_SEGMENT_AGE: Duration = Duration::from_secs(60);
/// With a limited rate, pages shrink until each worker reads this many in a second, which keeps the load even.
const PAGES_PER_S: usize = 4;

/// What the transfers of all collections have in common.
#[derive(Clone)]
pub(super) struct Transfer {
    pub(super) pace: LoadLimits,
    pub(super) limiter: Limiter,
    pub(super) on_lost: OnLost,
    pub(super) noun: &'static str,
}

/// What the workers of one collection share.
struct Shared {
    transfer: Transfer,
    source: Source,
    store: Store,
    prefix: String,
    saved: Saved,
    pieces: Pieces,
    writer: String,
    started: Instant,
    /// The pieces that no worker has taken, with their cursors.
    queue: Mutex<std::vec::IntoIter<(usize, Option<String>)>>,
    ledger: Mutex<Ledger>,
    progress: Mutex<Progress>,
    /// Ends all reads at the first failure, so that only one dead shard waits out `--retry-for`.
    failed: CancellationToken,
}

struct Worker {
    shared: Arc<Shared>,
    segment: Builder,
    segment_started: Instant,
    writing: Option<AbortOnDropHandle<Result<(), StoreError>>>,
}

impl Transfer {
    /// Saves what `ledger` lacks. After a failed read, it still writes the rows that it has.
    pub(super) async fn run(
        &self,
        draft: &Draft<'_>,
        source: Source,
        ledger: Ledger,
        progress: Progress,
    ) -> anyhow::Result<Ledger> {
        let remaining = ledger.remaining();
        let count = remaining.len().clamp(1, self.pace.parallel);
        let rate = self.pace.max_rate.and_then(|rate| usize::try_from(rate).ok()).unwrap_or(usize::MAX);
        let shared = Arc::new(Shared {
            transfer: self.clone(),
            source: source.with_page_bytes((rate / count / PAGES_PER_S).clamp(1, PAGE_BYTES)),
            store: draft.store.clone(),
            prefix: draft.folder.prefix.clone(),
            saved: draft.plan.saved.clone(),
            pieces: draft.plan.pieces.clone(),
            writer: new_token()?,
            started: Instant::now(),
            queue: Mutex::new(remaining.into_iter()),
            ledger: Mutex::new(ledger),
            progress: Mutex::new(progress),
            failed: CancellationToken::new(),
        });
        let worker = || Worker {
            shared: Arc::clone(&shared),
            segment: Builder::default(),
            segment_started: shared.started,
            writing: None,
        };
        let workers: JoinSet<_> = (0..count).map(|_| worker().run()).collect();
        workers.join_all().await.into_iter().collect::<anyhow::Result<()>>()?;
        shared.progress.lock().finish("");
        Ok(std::mem::replace(&mut *shared.ledger.lock(), Ledger::new(0)))
    }
}

impl Shared {
    fn take_piece(&self) -> Option<(usize, Option<String>)> {
        self.queue.lock().next()
    }

    fn take_number(&self) -> u64 {
        let mut ledger = self.ledger.lock();
        ledger.next_number += 1;
        ledger.next_number - 1
    }

    async fn read(&self, piece: usize, after: Option<&str>) -> anyhow::Result<Page> {
        let piece = &self.pieces[piece];
        let page = self
            .source
            .page(piece, after)
            .await
            .with_context(|| format!("cannot read shard {}", piece.shard))?;
        if let Some(lost) = describe_lost(&page.lost, self.transfer.noun) {
            ensure!(
                self.transfer.on_lost == OnLost::Skip,
                "{lost}; bring them back with `restore --missing`, write them again, delete them, or pass --skip-lost"
            );
            print_line(&format!("warning: {}: {lost}", self.saved.collection.name));
        }
        self.transfer.limiter.take(record_bytes(&page) as u64).await;
        Ok(page)
    }
}

impl Worker {
    async fn run(mut self) -> anyhow::Result<()> {
        let stops_others = self.shared.failed.clone().drop_guard();
        let copied = self.copy_pieces().await;
        if let Err(error) = &copied {
            self.shared.failed.cancel();
            if error.is::<StoreError>() {
                return copied;
            }
        }
        self.start_write().await?;
        self.finish_write().await?;
        stops_others.disarm();
        copied
    }

    async fn copy_pieces(&mut self) -> anyhow::Result<()> {
        let shared = Arc::clone(&self.shared);
        while let Some((piece, mut after)) = shared.take_piece() {
            loop {
                let read = shared.failed.run_until_cancelled(shared.read(piece, after.as_deref())).await;
                let Some(page) = read.transpose()? else { return Ok(()) };
                self.append(piece, after, &page).await?;
                after = page.next;
                if after.is_none() {
                    break;
                }
            }
        }
        Ok(())
    }

    async fn append(&mut self, piece: usize, after: Option<String>, page: &Page) -> anyhow::Result<()> {
        if self.segment.bytes() + record_bytes(page) > SEGMENT_BYTES {
            self.start_write().await?;
        }
        self.segment.allocate(SEGMENT_BYTES + INDEX_BYTES);
        self.segment.append(piece, after, page)?;
        self.shared.progress.lock().advance(page.rows.len(), None);
        let max_age = (self.shared.started.elapsed() / 10).clamp(MIN_SEGMENT_AGE, MAX_SEGMENT_AGE);
        if self.segment_started.elapsed() >= max_age {
            self.start_write().await?;
        }
        Ok(())
    }

    /// Starts to write the segment, once the previous one is durable.
    async fn start_write(&mut self) -> anyhow::Result<()> {
        if self.segment.is_empty() {
            return Ok(());
        }
        self.finish_write().await?;
        let shared = Arc::clone(&self.shared);
        let file = shared.saved.segment_name(&shared.writer, shared.take_number());
        let (bytes, segment, index) = std::mem::take(&mut self.segment).finish(file)?;
        let write = async move {
            let path = format!("{}{}", shared.prefix, segment.file);
            shared.store.put(&path, bytes).await.inspect_err(|_| shared.failed.cancel())?;
            shared.ledger.lock().offer(segment, index);
            Ok(())
        };
        (self.writing, self.segment_started) =
            (Some(AbortOnDropHandle::new(tokio::spawn(write))), Instant::now());
        Ok(())
    }

    async fn finish_write(&mut self) -> anyhow::Result<()> {
        let Some(write) = self.writing.take() else { return Ok(()) };
        Ok(write.await??)
    }
}
