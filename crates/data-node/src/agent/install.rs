//! Fetches a data node's assignments from the control nodes, using a long poll. This module then *installs* the assignments: it
//! puts them into effect on the node's copies, one update at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ruvector_cluster_protocol::control::{Answered, Backoff, ControlError};
use ruvector_cluster_protocol::ids::{Incarnation, Revision, ShardId};
use ruvector_cluster_protocol::wire::{Assignment, AssignmentsResponse, Role};
use tokio::sync::{Mutex, MutexGuard, watch};

use super::SplitsByShard;
use super::collections::{AssignedCollections, without};
use super::seen::forgotten_cut;
use super::{AgentError, AssignmentUpdate, HostError, Session, SessionEnd, is_unknown};

/// The agent exits after this many consecutive failures to install assignments.
const MAX_INSTALL_FAILURES: u32 = 100;

type Assignments = BTreeMap<ShardId, Assignment>;

/// The installed assignments. The lock is held during an installation, which serializes installations.
pub(super) struct Installer {
    incarnation: Incarnation,
    applied: Mutex<Applied>,
    revision: watch::Sender<Revision>,
    /// The id of the last state that changed the assignments in this session. Each request names it.
    state_id: watch::Sender<Option<String>>,
}

#[derive(Default)]
pub(super) struct Applied {
    revision: Revision,
    assignments: Arc<Assignments>,
    /// The assignments before those, and the shards in which they differ. The next update reuses them.
    previous: Option<(Arc<Assignments>, Vec<ShardId>)>,
    splits: SplitsByShard,
    pub(super) collections: AssignedCollections,
    /// The shards of `assignments` that the host has not received, because of an error of their collection.
    held_back: BTreeSet<ShardId>,
    /// The host has exactly these assignments. After a failed or cancelled installation, it may have newer ones.
    is_complete: bool,
    failures: u32,
}

/// The result of installing a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Installed {
    /// The assignments are installed, or changed nothing.
    Yes,
    /// They are older than the installed ones, or from an older generation.
    Older,
    /// The host failed. The assignments have to be fetched again.
    Failed,
    /// They are for a later incarnation of the node.
    Unknown,
}

impl Installer {
    pub(super) fn new(incarnation: Incarnation) -> Self {
        Self {
            incarnation,
            applied: Mutex::default(),
            revision: watch::channel(Revision(0)).0,
            state_id: watch::Sender::new(None),
        }
    }

    /// Returns the installed revision.
    pub(super) fn revision(&self) -> Revision {
        *self.revision.borrow()
    }

    /// Subscribes to the installed revision.
    pub(super) fn revisions(&self) -> watch::Receiver<Revision> {
        self.revision.subscribe()
    }

    /// Returns the installed assignments.
    pub(super) async fn assignments(&self) -> Arc<Assignments> {
        self.applied.lock().await.assignments.clone()
    }

    /// Locks the installed assignments, if the host has exactly those.
    pub(super) async fn complete(&self) -> Option<MutexGuard<'_, Applied>> {
        Some(self.applied.lock().await).filter(|applied| applied.is_complete)
    }
}

impl Session<'_> {
    /// Long-polls for assignments until the session ends. Always polls the control node that currently responds to heartbeats.
    /// Otherwise a control node that hangs with open connections would delay new assignments for half a minute. For the same
    /// reason, heartbeats restart a poll that seems lost.
    pub(super) async fn poll_assignments(&self) -> Result<SessionEnd, AgentError> {
        let mut backoff = Backoff::new(20, 1_000);
        let mut since = Revision(0);
        let mut answering = self.answering.subscribe();
        loop {
            let node = &self.agent.config.node;
            let wait_ms = self.agent.config.poll_wait_ms;
            let at = *answering.borrow_and_update();
            let answered = tokio::select! {
                answered = self.fetch(since, wait_ms, at) => answered,
                // The sender lives as long as the session, so this is never an error.
                _ = answering.changed() => {
                    since = self.installer.revision();
                    continue;
                }
            };
            match answered {
                Ok(answered) => match self.install(answered.body).await? {
                    Installed::Yes => {
                        backoff = Backoff::new(20, 1_000);
                        since = self.installer.revision();
                        continue;
                    }
                    Installed::Unknown => return Ok(SessionEnd::Unknown),
                    Installed::Older | Installed::Failed => since = self.installer.revision(),
                },
                Err(error) if is_unknown(&error) => return Ok(SessionEnd::Unknown),
                Err(error) => {
                    tracing::debug!(%node, %error, "cannot fetch assignments");
                    // A compacted revision has no delta, so fetch the whole set.
                    since = if is_compacted(&error) { Revision(0) } else { self.installer.revision() };
                }
            }
            tokio::time::sleep(Duration::from_millis(backoff.next_ms())).await;
        }
    }

    /// Fetches assignments of at least the revision `assigned`. Tries the control node `by` first, since it returned that
    /// revision.
    pub(super) async fn catch_up(
        &self,
        assigned: Revision,
        by: usize,
    ) -> Result<Option<SessionEnd>, AgentError> {
        let mut since = self.installer.revision();
        let mut backoff = Backoff::new(10, 200);
        while self.installer.revision() < assigned {
            match self.fetch(since, 0, Some(by)).await {
                Ok(answered) => match self.install(answered.body).await? {
                    Installed::Unknown => return Ok(Some(SessionEnd::Unknown)),
                    Installed::Yes | Installed::Older | Installed::Failed => {
                        since = self.installer.revision()
                    }
                },
                Err(error) if is_unknown(&error) => return Ok(Some(SessionEnd::Unknown)),
                Err(error) if is_compacted(&error) => since = Revision(0),
                // The next heartbeat's response names the revision again, and the fetch is then retried at that control node.
                Err(_) => return Ok(None),
            }
            if self.installer.revision() < assigned {
                tokio::time::sleep(Duration::from_millis(backoff.next_ms())).await;
            }
        }
        Ok(None)
    }

    async fn fetch(
        &self,
        since: Revision,
        wait_ms: u64,
        at: Option<usize>,
    ) -> Result<Answered<AssignmentsResponse>, ControlError> {
        let (node, state_id) = (&self.agent.config.node, self.installer.state_id.borrow().clone());
        self.agent.control.assignments_after(node, since, state_id.as_deref(), wait_ms, at).await
    }

    async fn install(&self, mut response: AssignmentsResponse) -> Result<Installed, AgentError> {
        let made = response.full.then(|| self.agent.host.split_report()).flatten();
        let forgotten = made.and_then(|made| forgotten_cut(&response, &made));
        let mut applied = self.installer.applied.lock().await;
        if response.incarnation > self.installer.incarnation {
            return Ok(Installed::Unknown);
        }
        let current = response.incarnation == self.installer.incarnation
            && self.agent.generation_is_current(response.generation).await;
        if !current || response.revision < applied.revision {
            return Ok(Installed::Older);
        }
        self.agent.lease.set_min_in_sync(response.min_in_sync.unwrap_or(1));
        self.agent.lease.set_min_in_sync_mode(response.min_in_sync_mode);
        if let Some(shard) = forgotten {
            tracing::error!(
                node = %self.agent.config.node, %shard,
                "ignoring the assignments, because the control nodes were rolled back past a split: save a \
                 backup of them, and restore it"
            );
            return Ok(Installed::Older);
        }
        let state_id = response.state_id.clone();
        let entries = std::mem::take(&mut response.collections);
        let lists_collections = !entries.is_empty();
        let collections = applied.collections.merge(&response, entries);
        let (update, splits) = applied.merge(response);
        let is_news = !update.changed.is_empty()
            || !update.removed.is_empty()
            || applied.revision == Revision(0)
            || splits != applied.splits
            || collections != applied.collections;
        if is_news && let Some(state_id) = state_id {
            self.installer.state_id.send_replace(Some(state_id.clone()));
            self.agent.seen.note(state_id);
        }
        if is_news {
            self.agent.memory.note_assignments(&self.agent.config.node, &update).await;
        }
        if is_news && let Err(error) = self.deliver(&mut applied, &update, &splits, &collections).await {
            applied.failures += 1;
            tracing::error!(node = %self.agent.config.node, %error, "cannot install assignments");
            return if applied.failures < MAX_INSTALL_FAILURES {
                Ok(Installed::Failed)
            } else {
                Err(error.into())
            };
        }
        applied.failures = 0;
        let leads_more = applied.leads_more_after(&update);
        // A node that was down gets no lease until it is declared alive, which its assignments show.
        let may_get_lease = is_news && !self.agent.lease.runs();
        applied.revision = update.revision;
        let previous = std::mem::replace(&mut applied.assignments, update.all);
        applied.previous = Some((previous, [update.changed, update.removed].concat()));
        (applied.splits, applied.collections) = (splits, collections);
        self.agent.lease.installed(update.revision);
        self.installer.revision.send_replace(update.revision);
        // The creation of a collection, and each change of it, waits until its primaries have reported this revision.
        if leads_more || may_get_lease || lists_collections {
            self.agent.lease.renew_soon();
        }
        Ok(Installed::Yes)
    }

    /// Passes the records to the host, and then the assignments that are not held back.
    async fn deliver(
        &self,
        applied: &mut Applied,
        update: &AssignmentUpdate,
        splits: &SplitsByShard,
        collections: &AssignedCollections,
    ) -> Result<(), HostError> {
        applied.is_complete = false;
        let held_back = collections.shards_in(&self.agent.admit(collections, splits).await, update);
        // If the installation fails, the next one must still deliver the shards that this one has held back.
        applied.held_back.extend(&held_back);
        self.agent.host.install_with_splits(&without(update, &held_back, &applied.held_back), splits).await?;
        (applied.held_back, applied.is_complete) = (held_back, true);
        Ok(())
    }

    /// Delivers the installed assignments again, since the error of a collection may have ended.
    pub(super) async fn retry_held_back(&self, applied: &mut Applied) {
        let (all, splits, collections) =
            (applied.assignments.clone(), applied.splits.clone(), applied.collections.clone());
        let update =
            AssignmentUpdate { revision: applied.revision, all, changed: Vec::new(), removed: Vec::new() };
        if let Err(error) = self.deliver(applied, &update, &splits, &collections).await {
            tracing::error!(node = %self.agent.config.node, %error, "cannot install the assignments that were held back");
            // The host has received nothing newer, so the next round may try again.
            applied.is_complete = true;
        }
    }
}

impl Applied {
    /// Whether `update` makes the node the primary of another shard.
    fn leads_more_after(&self, update: &AssignmentUpdate) -> bool {
        let leads = |all: &Assignments, shard: &ShardId| {
            all.get(shard).is_some_and(|assignment| assignment.role == Role::Primary)
        };
        update.changed.iter().any(|shard| leads(&update.all, shard) && !leads(&self.assignments, shard))
    }

    /// Returns a copy of the installed assignments. Unless the host still holds the previous ones, it costs only their difference.
    fn copy_assignments(&mut self) -> Assignments {
        let previous =
            self.previous.take().and_then(|(all, differing)| Some((Arc::into_inner(all)?, differing)));
        let Some((mut all, differing)) = previous else { return self.assignments.as_ref().clone() };
        for shard in differing {
            all.remove(&shard);
            all.extend(self.assignments.get(&shard).map(|assignment| (shard, assignment.clone())));
        }
        all
    }

    /// Merges a response into the installed assignments and their splits. A delta from an older revision works too, since it has
    /// the latest state of each shard that it lists.
    fn merge(&mut self, response: AssignmentsResponse) -> (AssignmentUpdate, SplitsByShard) {
        let (mut all, mut splits) = match response.full {
            true => (BTreeMap::new(), BTreeMap::new()),
            false => (self.copy_assignments(), self.splits.as_ref().clone()),
        };
        for shard in &response.removed {
            all.remove(shard);
            splits.remove(shard);
        }
        let mut changed = BTreeSet::new();
        for assignment in response.assignments {
            if self.assignments.get(&assignment.shard) != Some(&assignment) {
                changed.insert(assignment.shard);
            }
            // A listed shard without an entry in `splits` has neither cuts nor a split.
            splits.remove(&assignment.shard);
            all.insert(assignment.shard, assignment);
        }
        splits.extend(response.splits.into_iter().map(|entry| (entry.shard, entry)));
        let changed = changed.into_iter().collect();
        let removed = self.assignments.keys().filter(|shard| !all.contains_key(shard)).copied().collect();
        (
            AssignmentUpdate { revision: response.revision, all: Arc::new(all), changed, removed },
            Arc::new(splits),
        )
    }
}

fn is_compacted(error: &ControlError) -> bool {
    error.status() == Some(410)
}
