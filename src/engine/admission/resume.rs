//! Plans the commands that let a restored cluster serve again, and decides when that needs the operator's consent.
//!
//! [`plan_resume`] chooses the primaries. This module first decides whose reports it may use.

use std::collections::{BTreeMap, BTreeSet};

use mutants::{Mutant, is_on};
use ruvector_cluster_protocol::hashing::Cut;
use ruvector_cluster_protocol::ids::{CollectionId, NodeId, Revision};
use ruvector_cluster_protocol::wire::CollectionRecord;

use super::doubtful_rules;
use super::recovery::bounded_epoch;
use crate::engine::coordinator::collections::CollectionReports;
use crate::engine::coordinator::{ResumePlan, cuts_to_restore, plan_resume};
use crate::engine::health::issue::Issue;
use crate::engine::health::returns::Returns;
use crate::engine::health::{must_stop, restore};
use crate::engine::leader_view::LeaderView;
use crate::engine::metadata::collections::{CollectionCommand, CollectionRow};
use crate::engine::metadata::versions::KNOWS_POOLS;
use crate::engine::metadata::view;
use crate::engine::metadata::{
    Command, LogEntry, MAX_BATCH, Metadata, RecoveryCommand, Rejection, RejectionCode, Resume, SplitCommand,
    apply_log_entry,
};
use crate::engine::text::some;

/// The maximum number of shards or nodes that a response lists.
pub(crate) const MAX_LISTED: usize = 100;

/// The body of `POST /v1/cluster/resume`: the client's `ResumeRequest` plus fields added since.
#[derive(Default, serde::Deserialize, schemars::JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "ResumeRequest")]
pub(crate) struct ResumeOptions {
    /// Returns the expected result without changing anything.
    pub(crate) dry_run: bool,
    /// Data nodes that will not come back. The cluster resumes without their reports.
    pub(crate) without: Vec<NodeId>,
    /// Resumes without the reports of any data node. Shards without a copy start empty.
    pub(crate) accept_data_loss: bool,
    /// Keeps the backup's tokens, although no data node could report which were revoked later.
    pub(crate) keep_tokens: bool,
}

/// What a resume would do now.
pub(crate) struct Survey {
    /// Has only the nodes whose reports count.
    leader_view: LeaderView,
    /// Removes the backup's collections that were purged later, if there are any.
    purges: Option<Command>,
    /// The records of purged collections, from nodes that missed the purge.
    leftovers: Vec<CollectionRow>,
    /// Merges the data nodes' records of collections, if that changes anything.
    records: Option<Command>,
    /// The cuts that the backup lacks.
    cuts: Vec<Cut>,
    /// The state with those collections and cuts, which the plan is for.
    prepared: Metadata,
    pub(crate) plan: ResumePlan,
    /// Why data nodes are rejected, or why their reports don't count.
    pub(crate) refusals: Vec<Issue>,
    /// The placement rules whose labels may be lost. If there are any, the resume pauses rebalancing.
    pub(crate) doubtful_rules: Vec<String>,
}

impl Survey {
    /// Plans the resume of a suspended cluster. `refusals` come from all control nodes.
    pub(crate) fn new(
        state: &Metadata,
        (mut leader_view, collections): (LeaderView, &CollectionReports),
        returns: &Returns,
        mut refusals: Vec<Issue>,
        options: &ResumeOptions,
    ) -> Self {
        let without: BTreeSet<NodeId> = options.without.iter().cloned().collect();
        // A node that has reported may have lost its key since, along with the token that authorized its signing.
        let is_keyless = |node: &NodeId| {
            !state.security().is_secured(node) && refusals.iter().any(|finding| finding.nodes.contains(node))
        };
        let wrong_disks = restore::wrong_disks(state, &leader_view);
        let has_wrong_disk = |node: &NodeId| wrong_disks.iter().any(|finding| finding.nodes.contains(node));
        for row in state.nodes() {
            let is_awaited = !options.accept_data_loss && !without.contains(&row.id);
            if !returns.has_returned(state, &leader_view, row)
                || is_keyless(&row.id)
                || (is_awaited && (has_wrong_disk(&row.id) || returns.awaits_roster(state, &row.id)))
            {
                leader_view.nodes.remove(&row.id);
            }
        }
        // Collections and cuts are committed before the resume, so the plan needs a state that has them.
        let mut records = collections.newest_records(&leader_view);
        // In older versions, an alias of `default` would lock its attached servers out.
        records.retain(|record| record.storage.is_none() || state.command_version() >= KNOWS_POOLS);
        let records = records.into_iter().map(|record| view::collections::recovered_row(state, record));
        let records = records.filter(|_| !is_on(Mutant::RestoreForgetsCollections));
        let purged = collections.remembered_purges(&leader_view);
        let (leftovers, records): (Vec<_>, Vec<_>) =
            records.partition(|row| purged.contains(&(row.id, row.created)));
        let (purges, records) =
            (plan_purges(state, &purged), Command::Collection(CollectionCommand::Restore(records)));
        let mut prepared = state.clone();
        purges.iter().for_each(|command| preview(&mut prepared, command.clone()));
        let unmerged = prepared.clone();
        preview(&mut prepared, records.clone());
        let records = prepared.collections().ne(unmerged.collections()).then_some(records);
        let cuts = cuts_to_restore(&prepared, &leader_view);
        restoring(&cuts).for_each(|command| preview(&mut prepared, command));
        let mut plan = plan_resume(&prepared, &leader_view, &without);
        for node in returns.unregistered(state, restore::refused_nodes(&refusals)) {
            if without.contains(&node) { &mut plan.without } else { &mut plan.missing }.push(node);
        }
        plan.missing.sort();
        refusals.extend(wrong_disks);
        let doubtful_rules = doubtful_rules::find(&prepared, &leader_view);
        Self { leader_view, purges, leftovers, records, cuts, prepared, plan, refusals, doubtful_rules }
    }

    /// Returns the command that a resume commits even though it is refused, because shards have no copies. The operator can then
    /// purge a collection that only the data nodes knew.
    pub(crate) fn plan_before_refusal(&self, options: &ResumeOptions) -> Option<Command> {
        let is_refused =
            self.plan.missing.is_empty() && !self.plan.unheld.is_empty() && !options.accept_data_loss;
        self.records.clone().filter(|_| is_refused)
    }

    /// Describes each change of a collection since `revision` that the resume takes from the data nodes.
    pub(crate) fn collection_changes(&self, revision: Revision) -> Vec<String> {
        let events =
            self.prepared.stored_events(revision).filter(|event| event.row.kind == "collection_restored");
        let changes = events.map(|event| view::event_details(&self.prepared, event).detail);
        let leftovers = self.leftovers.iter().map(|CollectionRow { name, id, .. }| {
            format!(
                "{name} (@{id}) has files on a data node that missed its purge; after the resume, `collections drop @{id} \
                 --purge` deletes them"
            )
        });
        changes.chain(leftovers).collect()
    }

    /// Returns the named collections that have shards without a copy, with the changes from the data nodes.
    pub(crate) fn unheld_collections(&self) -> Vec<CollectionRecord> {
        let rows = self.plan.unheld.iter().filter_map(|shard| self.prepared.named_collection_of(*shard));
        let by_id: BTreeMap<_, _> = rows.map(|row| (row.id, row)).collect();
        by_id
            .into_values()
            .take(MAX_LISTED)
            .map(|row| view::collections::record(&self.prepared, row))
            .collect()
    }

    /// Counts the full copies of `default` above the replication factor, which the resume drops. A named collection gets its
    /// factor from the data nodes.
    pub(crate) fn count_surplus(&self) -> u64 {
        let mut copies = BTreeMap::<_, usize>::new();
        let held = self.leader_view.nodes.values().flat_map(|last| last.held.values());
        let is_of_default =
            |id| self.prepared.shard(id).is_some() && self.prepared.collection_of(id).is_default();
        for held in held.filter(|held| !held.filling && is_of_default(held.id)) {
            *copies.entry(held.id).or_default() += 1;
        }
        copies
            .iter()
            .map(|(shard, count)| count.saturating_sub(self.prepared.replication_factor_of(*shard)) as u64)
            .sum()
    }

    /// Returns the commands that precede the resume. They record the highest reported epoch, and the collections and cuts that
    /// the backup lacks. They also keep copies from moving by a doubtful rule.
    pub(crate) fn plan_preparation(&self, state: &Metadata) -> Vec<Command> {
        let held = self.leader_view.nodes.values().flat_map(|last| last.held.values());
        let epoch = held.map(|held| held.epoch).chain(self.cuts.iter().map(|cut| cut.epoch)).max();
        let epoch = epoch.filter(|epoch| *epoch >= state.epoch_floor() && state.is_recovering());
        let seen =
            epoch.map(|epoch| Command::Recovery(RecoveryCommand::EpochSeen(bounded_epoch(state, epoch))));
        let pause = (!self.doubtful_rules.is_empty()).then_some(Command::SetPaused { paused: true });
        seen.into_iter()
            .chain(self.purges.clone())
            .chain(self.records.clone())
            .chain(restoring(&self.cuts))
            .chain(pause)
            .collect()
    }
}

/// Returns the batches of the resume. There is at least one, and only the last ends the suspension.
pub(crate) fn plan_batches(plan: &ResumePlan, options: &ResumeOptions) -> impl Iterator<Item = Resume> {
    let batches = plan.batches();
    let count = batches.len();
    (1..).zip(batches).map(move |(number, choices)| Resume {
        heard: plan.heard.clone(),
        without: plan.without.clone(),
        accept_data_loss: options.accept_data_loss,
        choices: choices.to_vec(),
        last: number == count,
    })
}

fn plan_purges(state: &Metadata, purged: &BTreeSet<(CollectionId, Revision)>) -> Option<Command> {
    let rows = state.named_collections().filter(|row| purged.contains(&(row.id, row.created)));
    let ids: Vec<CollectionId> = rows.map(|row| row.id).collect();
    (!ids.is_empty()).then_some(Command::Collection(CollectionCommand::RestorePurges(ids)))
}

fn preview(state: &mut Metadata, command: Command) {
    apply_log_entry(state, state.revision().0 + 1, 0, &LogEntry::new("coordinator", None, command));
}

fn restoring(cuts: &[Cut]) -> impl Iterator<Item = Command> {
    cuts.chunks(MAX_BATCH).map(|cuts| Command::Split(SplitCommand::Restore(cuts.to_vec())))
}

/// Returns why the resume needs the operator's explicit consent, if it does.
pub(crate) fn rejection(state: &Metadata, plan: &ResumePlan, options: &ResumeOptions) -> Option<Rejection> {
    let (code, detail) = if !plan.missing.is_empty() && !options.accept_data_loss {
        let names: Vec<&str> = plan.missing.iter().take(MAX_LISTED).map(NodeId::as_str).collect();
        let detail = format!(
            "waiting for data nodes that have not reported their copies ({} in total): {}. Wait for them. If some of them \
             will not come back, list those nodes in the field `without`, or set `accept_data_loss`",
            plan.missing.len(),
            names.join(", ")
        );
        (RejectionCode::NodesMissing, must_stop::with_warning(&detail, nodes_to_stop(plan)))
    } else if !plan.unheld.is_empty() && !options.accept_data_loss {
        let shards = some(plan.unheld.iter().map(|shard| state.shard_name(*shard)));
        let detail = format!(
            "no data node has a complete, up-to-date copy of these shards: {shards}. Bring back the nodes that held these \
             shards, or set `accept_data_loss`{}",
            purge_advice(state, plan)
        );
        (RejectionCode::LastCopy, must_stop::with_warning(&detail, nodes_to_stop(plan)))
    } else if state.has_unconfirmed_tokens() && !options.keep_tokens {
        let detail = "tokens or keys changed after the backup, and the data nodes run a version that can't report the changes. \
                      Repeat each token revocation and each rekey that was done after the backup, then set `keep_tokens`";
        (RejectionCode::Conflict, detail.to_owned())
    } else {
        return None;
    };
    Some(Rejection { code, detail })
}

/// Names the collections of the unheld shards by their ids, since a name in the backup may have moved on.
fn purge_advice(state: &Metadata, plan: &ResumePlan) -> String {
    let rows = plan.unheld.iter().filter_map(|shard| state.named_collection_of(*shard));
    let named: BTreeSet<String> = rows.map(|row| format!("@{} ({})", row.id, row.name)).collect();
    if named.is_empty() {
        return String::new();
    }
    format!(
        ". Some belong to these collections: {}. If one was purged after the backup, purge it again with `collections drop @ID \
         --purge`",
        some(named)
    )
}

/// Returns all absent nodes. The backup can't say which of them still serve, because `without_quorum` or the failure timeout
/// may have changed since.
pub(crate) fn nodes_to_stop(plan: &ResumePlan) -> Vec<NodeId> {
    plan.without.iter().chain(&plan.missing).cloned().collect()
}
