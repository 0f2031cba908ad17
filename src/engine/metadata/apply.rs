//! Applies Raft log entries to the replicated state. Applying an entry is the only way to change the state. Each entry holds one
//! command and has one outcome.
//!
//! Applying is deterministic: it depends only on the state and on the entry's index, timestamp and command. A command is
//! validated before it changes anything. Some commands hold a batch of changes. Each change in a batch is accepted or rejected on
//! its own, against the state that the preceding changes left.
//!
//! At the end of a command, `commit` sets the revision of each changed record (*row*) to the entry's log index, and updates the
//! state's lookup indexes. Rewriting a row with the same value is not a change, so applying a command twice is harmless.
//! The commit finds the changed rows of the nodes and the settings by comparing their records. A command names the rows of tables
//! (`tables.rs`) that it has changed.
//!
//! New events and rejections are a code with arguments (`messages.rs`). Versions 1 to 7 store sentences,
//! through `Tx::event` and `reject`. Never change those, since they are part of the state and of its hash. To
//! improve one's wording, add a template to `src/engine/text/stored/templates.rs`, which rewords it only for display.

mod attached;
mod brought;
mod checkpoints;
mod collections;
mod commit;
mod coordinate;
mod external_ca;
mod idempotency;
mod integrity;
mod labels;
mod maintenance;
mod members;
mod migrations;
mod min_in_sync;
mod node_effects;
mod node_sets;
mod nodes;
mod profile;
mod recovery;
mod registration;
mod replayed;
mod reports;
mod restarts;
mod resume;
mod roles;
mod runtime_settings;
mod security;
mod shards;
mod slow_nodes;
mod splits;
mod timeout;
mod tx;
mod wall_clock;

use ruvector_cluster_protocol::ids::Revision;

use super::check::check_applied;
use super::command::Command;
use super::effects::Effects;
use super::entry::LogEntry;
use super::node::NodeRow;
use super::outcome::{Answer, Outcome, Rejection, RejectionCode};
use super::rows::RowId;
use super::security::FirstTokens;
use super::settings::Settings;
use super::state::Metadata;
use super::stored::replayed::Replayed;
use tx::{About, Tx};

pub(crate) use collections::check_row as check_collection;
pub(crate) use registration::check_domain_name;
pub(crate) use reports::CREATE_FAILED;

/// Maximum number of changes, migrations or reports in one command (docs/internals/design.md, "Commands and batches").
pub const MAX_BATCH: usize = 1_000;

/// Applies the entry at `index`, which the proposing leader stamped with `time_ms`. Apply each entry once, in index order.
pub fn apply_log_entry(state: &mut Metadata, index: u64, time_ms: u64, entry: &LogEntry) -> Effects {
    apply_for(Reader::Proposer, state, index, time_ms, entry)
}

/// Who reads the outcome of an entry on this control node.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reader {
    Proposer,
    /// As on a follower. The outcome may then lack its rows, but the state is the same.
    Nobody,
}

/// Like [`apply_log_entry`], for a caller that may not need the outcome.
pub(crate) fn apply_for(
    reader: Reader,
    state: &mut Metadata,
    index: u64,
    time_ms: u64,
    entry: &LogEntry,
) -> Effects {
    if !cfg!(debug_assertions) {
        return apply_unchecked(reader, state, index, time_ms, entry);
    }
    let before = state.clone();
    let applied = apply_unchecked(reader, state, index, time_ms, entry);
    let violations = check_applied(&before, state, &entry.command, &applied);
    assert!(violations.is_empty(), "{violations:?} after {entry:?}");
    applied
}

/// Like [`apply_for`], but even a debug build checks no invariants.
pub(crate) fn apply_unchecked(
    reader: Reader,
    state: &mut Metadata,
    index: u64,
    time_ms: u64,
    entry: &LogEntry,
) -> Effects {
    // A new leader's clock may be behind its predecessor's, but log time never goes back.
    state.head.log_time_ms = state.head.log_time_ms.max(time_ms);
    if let Some(outcome) = entry.key.as_ref().and_then(|key| state.earlier_outcome(key)) {
        return Effects { outcome, rows: vec![RowId::Head], changes: Vec::new() };
    }
    let mut tx = Tx::new(state, Revision(index), &entry.actor);
    // With a key, the outcome becomes part of the state.
    tx.is_answer_read = reader == Reader::Proposer || entry.key.is_some();
    tx.adopt(entry.version);
    let result = tx.run(&entry.command);
    let (mut rows, changes) = tx.commit();
    // Rows get their revisions only at the commit.
    let result =
        if returns_row(&entry.command) { result.map(|answer| as_stored(state, answer)) } else { result };
    let outcome = Outcome { revision: state.head.revision, result };
    if let Some(key) = &entry.key
        && is_final(&entry.command, &outcome)
    {
        idempotency::remember(state, Revision(index), key, &outcome, &mut rows);
    }
    rows.push(RowId::Head);
    Effects { outcome: outcome.rendered(&|shard| state.shard_name(shard).to_string()), rows, changes }
}

/// Returns whether the outcome is cached for retries with the same idempotency key. Temporary rejections are not: a resume may
/// succeed once more nodes have reported, and any command may succeed once the cluster is bootstrapped.
fn is_final(command: &Command, outcome: &Outcome) -> bool {
    match &outcome.result {
        Ok(_) => true,
        Err(rejection) => !matches!(command, Command::Resume(_)) && rejection.code != RejectionCode::Founding,
    }
}

/// Returns whether the answer to a command holds a stored row, or the policy's revision. Other commands use the same kinds of answer
/// for other values, such as the revision of the settings.
fn returns_row(command: &Command) -> bool {
    matches!(
        command,
        Command::RegisterNode(_)
            | Command::PatchNode { .. }
            | Command::SetIntent { .. }
            | Command::ForcePrimary { .. }
            | Command::SetPolicy { .. }
            | Command::Replayed(
                Replayed::Register(_)
                    | Replayed::RegisterCollections { .. }
                    | Replayed::RegisterKind { .. }
                    | Replayed::RegisterPartitions { .. }
            )
    )
}

/// Replaces the rows in `answer` with the stored ones, which have their new revisions.
fn as_stored(state: &Metadata, answer: Answer) -> Answer {
    match answer {
        Answer::Registered { node } => Answer::Registered { node: stored_node(state, node) },
        Answer::Node { node } => Answer::Node { node: stored_node(state, node) },
        Answer::Shard { shard } => {
            let shard = state.shard(shard.id).cloned().unwrap_or(shard);
            Answer::Shard { shard }
        }
        Answer::Policy { .. } => Answer::Policy { revision: state.policy_revision() },
        Answer::Done | Answer::Migrations { .. } | Answer::Coordinated { .. } | Answer::Reported { .. } => {
            answer
        }
    }
}

/// Returns the stored version of `row`. Usually only its revision differs, which saves a copy.
fn stored_node(state: &Metadata, mut row: NodeRow) -> NodeRow {
    let Some(stored) = state.node(&row.id) else { return row };
    row.revision = stored.revision;
    if row == *stored { row } else { stored.clone() }
}

impl Tx<'_> {
    /// Raises the command version. The rules of a version take effect with its first command.
    fn adopt(&mut self, version: u32) {
        if version > self.state.command_version() {
            let old_version = self.state.command_version();
            self.state.command_version = version;
            self.upgraded = true;
            let detail = format!("commands are applied by the rules of version {version}");
            self.event("upgraded", About::default(), detail);
            self.default_settings();
            self.mark_new_stores(old_version);
        }
    }

    /// Dispatches a command.
    fn run(&mut self, command: &Command) -> Result<Answer, Rejection> {
        if self.state.founded.is_none() && !matches!(command, Command::Bootstrap { .. }) {
            return Err(reject(RejectionCode::Founding, "the cluster has not been founded yet"));
        }
        self.check_not_suspended(command)?;
        let done = |()| Answer::Done;
        match command {
            Command::Bootstrap { cluster_id, settings, first_tokens } => {
                self.bootstrap(cluster_id, settings, first_tokens.as_ref()).map(done)
            }
            Command::RegisterNode(command) => self.register_store(command),
            Command::PatchNode { node, if_match, patch } => self.patch_node(node, *if_match, patch),
            Command::EditLabels(all) => self.edit_labels(all).map(done),
            Command::DeleteNode { node, if_match } => self.delete_node(node, *if_match).map(done),
            Command::SetIntent { node, if_match, wish } => self.set_intent(node, *if_match, *wish),
            Command::SetIntents(command) => self.set_intents(command).map(done),
            Command::Coordinate { changes, stopped } => self.coordinate(changes, stopped),
            Command::Reports { node, incarnation, reports } => {
                bounded(reports.len(), MAX_BATCH, "reports")?;
                self.reports(node, *incarnation, reports)
            }
            Command::Migrate { migrations, plan } => {
                bounded(migrations.len(), MAX_BATCH, "migrations")?;
                let started = migrations.iter().map(|request| self.queue(request, true)).collect();
                Ok(Answer::Migrations { started, plan: plan.clone() })
            }
            Command::CancelMigration { migration, if_match } => self.cancel(*migration, *if_match).map(done),
            Command::ForcePrimary { shard, node } => {
                self.force_primary(*shard, node)?;
                Ok(Answer::Shard { shard: self.shard(*shard)? })
            }
            Command::SetPolicy { policy, if_match } => self.set_policy(policy, *if_match),
            Command::SetPaused { paused } => {
                self.set_paused(*paused);
                Ok(Answer::Done)
            }
            Command::Resume(request) => self.resume(request).map(done),
            Command::SetDay(offset) => self.set_day(*offset).map(done),
            Command::Secure { change } => self.secure(change).map(|()| self.note_issued(change)).map(done),
            Command::Refuse { rejection } => Err(rejection.clone()),
            Command::RecordMembers(command) => {
                self.record_members(command);
                Ok(Answer::Done)
            }
            Command::Recovery(command) => self.recover(command).map(done),
            Command::RaiseCheckpoints(raise) => self.raise_checkpoints(raise).map(done),
            Command::RecordStart(command) => {
                self.record_start(command);
                Ok(Answer::Done)
            }
            Command::Settings(command) => self.change_settings(command),
            Command::SettleTimeout(command) => self.settle_timeout(command).map(done),
            Command::GrantMaintenance(command) => self.grant_maintenance(command).map(done),
            Command::SlowNode(command) => self.change_slow_node(command).map(done),
            Command::TakeOver(all) => self.take_over_all(all),
            Command::Brought(command) => self.change_brought(command).map(done),
            Command::Split(command) => self.run_split(command),
            Command::Integrity(change) => self.change_integrity(change).map(done),
            Command::Collection(command) => self.change_collections(command),
            Command::Replayed(command) => self.replay(command),
        }
    }

    fn bootstrap(
        &mut self,
        cluster_id: &str,
        settings: &Settings,
        first_tokens: Option<&FirstTokens>,
    ) -> Result<(), Rejection> {
        self.found(cluster_id, settings)?;
        // A repeated bootstrap succeeds too, and must not bring back the first tokens.
        if let Some(tokens) = first_tokens
            && self.founded
        {
            self.begin_security(tokens)?;
            self.enforce(true);
        }
        Ok(())
    }
}

fn bounded(count: usize, most: usize, what: &str) -> Result<(), Rejection> {
    if count <= most {
        return Ok(());
    }
    Err(reject(
        RejectionCode::Invalid,
        format!("{count} {what} are too many for one command: at most {most}"),
    ))
}

/// Creates a rejection of versions 1 to 7, whose text is frozen. A new rejection is a `Reason`.
fn reject(code: RejectionCode, detail: impl Into<String>) -> Rejection {
    Rejection { code, detail: detail.into() }
}

/// Checks `If-Match`: the row must still be at the revision that the client saw.
fn check_match(if_match: Option<Revision>, revision: Revision) -> Result<(), Rejection> {
    match if_match {
        Some(seen) if seen != revision => {
            let detail = format!(
                "header `If-Match` names revision {seen}, and the row is at {revision}: read it again, and repeat with its ETag"
            );
            Err(reject(RejectionCode::PreconditionFailed, detail))
        }
        Some(_) | None => Ok(()),
    }
}
