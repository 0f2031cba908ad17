//! Finds the commands that make a state equal to a file, and tries each on a copy of the state. `collections.rs` has the parts for
//! collections and aliases.
//!
//! Labels, the policy and the settings come before the collections, since a creation depends on them.

use std::collections::{BTreeMap, BTreeSet};

use ruvector_cluster_protocol::ids::{CollectionId, NodeId, Revision};
use ruvector_cluster_protocol::wire::{Confirmation, FileDifference, PatchSettingsRequest};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::fields::{self, Field, Values};
use super::mistakes::Mistakes;
use super::read::{OwnedLabels, Wanted};
use super::write::join;
use crate::engine::admission::Refusal;
use crate::engine::admission::settings::{normalized, plan_change};
use crate::engine::metadata::collections::{CollectionCommand, CollectionRow};
use crate::engine::metadata::labels::LabelEdits;
use crate::engine::metadata::{Command, LogEntry, Metadata, NodeRow, Reader, apply_unchecked};
use crate::engine::text::{reword_stored, some};

/// The nodes of one command. Its entry has at most the file's labels, and 128 released keys of 64 bytes for each node.
const NODES_PER_COMMAND: usize = 100;

/// A command, and the key in the file that it is for.
#[derive(Clone, Debug)]
pub(crate) struct Step {
    pub(crate) key: String,
    command: Command,
    /// The revision that the command had in the trial.
    tried_at: Revision,
}

/// The revisions at which the steps of one plan were committed, by their revisions in the trial.
#[derive(Debug, Default)]
pub(crate) struct Committed(BTreeMap<Revision, Revision>);

impl Committed {
    pub(crate) fn record(&mut self, step: &Step, revision: Revision) {
        self.0.insert(step.tried_at, revision);
    }

    /// Returns the command to propose for the step. A drop may expect the revision of an earlier step, which removed the aliases.
    pub(crate) fn command_for(&self, step: &Step) -> Command {
        let mut command = step.command.clone();
        if let Command::Collection(CollectionCommand::Drop { if_match: Some(expected), .. }) = &mut command
            && let Some(&revision) = self.0.get(&*expected)
        {
            *expected = revision;
        }
        command
    }
}

/// The result of a trial. Its difference has no changes yet.
pub(super) struct Tried {
    pub(super) after: Metadata,
    pub(super) difference: FileDifference,
    pub(super) first_steps: Vec<Step>,
    pub(super) awaited: BTreeSet<String>,
    pub(super) last_steps: Vec<Step>,
    /// By the key of their change.
    pub(super) confirmations: BTreeMap<String, Confirmation>,
}

pub(super) struct Trial<'a, 't> {
    /// The state that is compared. All preconditions have its revisions.
    pub(super) before: &'a Metadata,
    pub(super) wanted: &'a Wanted,
    pub(super) mistakes: &'a mut Mistakes<'t>,
    /// The state after the steps so far.
    pub(super) after: Metadata,
    pub(super) difference: FileDifference,
    pub(super) awaited: BTreeSet<String>,
    steps: Vec<Step>,
    confirmations: BTreeMap<String, Confirmation>,
}

/// Adds the file's mistakes to `mistakes`.
pub(super) fn run(before: &Metadata, wanted: &Wanted, mistakes: &mut Mistakes<'_>) -> Tried {
    let mut trial = Trial {
        before,
        wanted,
        mistakes,
        after: before.clone(),
        difference: FileDifference::default(),
        awaited: BTreeSet::new(),
        steps: Vec::new(),
        confirmations: BTreeMap::new(),
    };
    trial.difference.base_revision = before.revision();
    trial.labels();
    // These rules decide how many nodes there are for the cluster's replication factor.
    trial.default_rules();
    trial.policy();
    trial.settings();
    trial.named_collections();
    let first_steps = std::mem::take(&mut trial.steps);
    trial.aliases();
    trial.drops();
    Tried {
        after: trial.after,
        difference: trial.difference,
        first_steps,
        awaited: trial.awaited,
        last_steps: trial.steps,
        confirmations: trial.confirmations,
    }
}

/// Converts values to the type of a request.
pub(super) fn request<T: DeserializeOwned>(values: Values) -> Result<T, Refusal> {
    serde_json::from_value(Value::Object(values)).map_err(|error| Refusal::Invalid(error.to_string()))
}

/// Returns the key of a step that changes `fields` in the table `parent`.
pub(super) fn key_of(parent: &str, fields: &[Field]) -> String {
    match fields {
        [field] => join(parent, field.key()),
        _ => parent.to_owned(),
    }
}

impl Trial<'_, '_> {
    /// Applies the command to the copy, and records it as a step. Records a refusal as a mistake at `key`.
    pub(super) fn attempt(&mut self, key: String, planned: Result<Command, Refusal>) {
        match planned.and_then(|command| self.apply(command)) {
            Ok(command) => self.steps.push(Step { key, command, tried_at: self.after.revision() }),
            Err(Refusal::Rejected(rejection)) => self.mistakes.add(&key, reword_stored(&rejection.detail)),
            Err(
                Refusal::Invalid(detail)
                | Refusal::Conflict(detail)
                | Refusal::NotYet(detail)
                | Refusal::Busy(detail),
            ) => self.mistakes.add(&key, detail),
        }
    }

    fn apply(&mut self, command: Command) -> Result<Command, Refusal> {
        let entry = LogEntry::new("client", None, command);
        let in_force = self.before.command_version();
        if entry.version > in_force {
            return Err(Refusal::Conflict(format!(
                "this needs command version {}, and the cluster has {in_force}: finish the upgrade of the control nodes",
                entry.version
            )));
        }
        let index = self.after.revision().0.saturating_add(1);
        let time_ms = self.before.log_time_ms();
        // A debug build's check visits every collection for each step. It runs when the step is committed.
        let effects = apply_unchecked(Reader::Proposer, &mut self.after, index, time_ms, &entry);
        effects.outcome.result.map_err(Refusal::Rejected)?;
        Ok(entry.command)
    }

    pub(super) fn require_confirmation(&mut self, key: String, id: String, detail: String) {
        let mut confirmation = Confirmation::default();
        confirmation.id = id;
        confirmation.detail = detail;
        self.confirmations.insert(key, confirmation);
    }

    /// Requires a confirmation if the table `parent` has a lower replication factor than the collection `row`.
    pub(super) fn confirm_lower_factor(&mut self, parent: &str, row: &CollectionRow, wanted: &Values) {
        let Some(new) = wanted.get("replication_factor").and_then(Value::as_u64) else { return };
        let old = row.settings.replication_factor;
        if new < u64::from(old) {
            self.require_confirmation(
                join(parent, "replication_factor"),
                format!("factor:@{}:{old}:{new}", row.id),
                format!(
                    "Each shard of {} would keep only {new} of its {old} copies. The others would be deleted.",
                    row.name
                ),
            );
        }
    }

    fn labels(&mut self) {
        let Some(nodes) = &self.wanted.nodes else { return };
        let unknown = some(nodes.keys().filter(|node| self.before.node(node).is_none()));
        if !unknown.is_empty() {
            self.difference
                .warnings
                .push(format!("these data nodes are unknown, and get no labels: {unknown}"));
        }
        let mut edited: Vec<(NodeId, LabelEdits)> = Vec::new();
        for row in self.before.nodes() {
            let edits = self.label_edits(row, nodes.get(&row.id).unwrap_or(&OwnedLabels::new()));
            if !edits.set.is_empty() || !edits.release.is_empty() {
                edited.push((row.id.clone(), edits));
            }
        }
        for key in ["zone", "rack"] {
            if edited.iter().any(|(_, edits)| edits.set.get(key).is_some_and(Option::is_some)) {
                let warning =
                    format!("the label {key} counts only in placement rules; copies are spread by --{key}");
                self.difference.warnings.push(warning);
            }
        }
        for batch in edited.chunks(NODES_PER_COMMAND) {
            if let Ok(command) = self.apply(Command::EditLabels(batch.iter().cloned().collect())) {
                self.steps.push(Step { key: "nodes".to_owned(), command, tried_at: self.after.revision() });
                continue;
            }
            // The rejection doesn't say which node has caused it.
            for (node, edits) in batch {
                let command = Command::EditLabels([(node.clone(), edits.clone())].into());
                self.attempt(join("nodes", node.as_str()), Ok(command));
            }
        }
    }

    fn label_edits(&self, row: &NodeRow, wanted: &OwnedLabels) -> LabelEdits {
        let current = self.before.edited_labels(&row.id).map(|edited| edited.values).unwrap_or_default();
        let mut edits =
            LabelEdits { set: wanted.clone(), release: BTreeSet::new(), if_match: Some(row.revision) };
        edits.set.retain(|label, value| current.get(label) != Some(&*value));
        if self.wanted.prunes {
            edits.release.extend(current.into_keys().filter(|label| !wanted.contains_key(label)));
        }
        edits
    }

    fn policy(&mut self) {
        let current = json!(self.before.policy());
        let differing = fields::differing(&fields::of_policy(), &self.wanted.policy, &current);
        if differing.is_empty() {
            return;
        }
        let mut values = current.as_object().cloned().unwrap_or_default();
        values.extend(self.wanted.policy.clone());
        let if_match = Some(self.before.policy_revision());
        let planned = request(values).map(|policy| Command::SetPolicy { policy, if_match });
        self.attempt(key_of("policy", &differing), planned);
    }

    fn settings(&mut self) {
        let mut wanted = self.wanted.settings.clone();
        // The window is compared in the one spelling that the state has.
        match request::<PatchSettingsRequest>(wanted.clone()).and_then(|all| normalized(&all)) {
            Ok(values) => {
                wanted
                    .extend(values.balance_window.map(|window| ("balance_window".to_owned(), json!(window))));
            }
            Err(refusal) => return self.attempt("settings.balance_window".to_owned(), Err(refusal)),
        }
        // Until `stop_grace_ms` is set, it follows the policy. So the comparison is with the state after that step.
        let differing = fields::differing(&fields::of_settings(), &wanted, &fields::settings(&self.after));
        if differing.is_empty() {
            return;
        }
        if let Some(row) = self.before.collection(CollectionId::DEFAULT) {
            self.confirm_lower_factor("settings", &row, &wanted);
        }
        let if_match = Some(self.before.settings_revision());
        let patch = request::<PatchSettingsRequest>(fields::pick(&differing, &wanted));
        let planned = patch.and_then(|patch| plan_change(&patch, if_match)).map(Command::Settings);
        self.attempt(key_of("settings", &differing), planned);
    }
}
