//! Events and rejections as a code with arguments.
//!
//! The replicated state holds only the code and the arguments, and each build renders its own sentence. So
//! the wording here may change at any time. The names of variants and fields are stored, and never change once
//! they are released.
//!
//! Command versions 1 to 7 store sentences instead. Those are frozen, and `text/stored.rs` rewords them.

mod arguments;
mod brought;
mod collections;
mod external_ca;
mod node_sets;
mod pools;

use ruvector_cluster_protocol::ids::{NodeId, Revision, ShardId, Thousandths};
use serde::{Deserialize, Serialize};

pub(crate) use arguments::{AsideObstacle, UnresolvedRows, Unsupported};
pub(super) use brought::{BroughtMessage, BroughtReason};
pub(super) use collections::{CollectionMessage, CollectionReason};
pub(super) use external_ca::{CaMessage, CaReason};
pub(super) use node_sets::SetReason;
pub(super) use pools::PoolReason;

use super::outcome::{Answer, Outcome, Rejection, RejectionCode};

/// Returns how a sentence names a shard.
type NameOf<'a> = &'a dyn Fn(ShardId) -> String;

/// What an event says. `Tx::emit` adds one to the event log. The emitter bounds any text in it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(super) enum Message {
    NodeStopped { node: NodeId },
    LabelsRestored { node: NodeId },
    PartitionsEnabled { node: NodeId },
    RemovedStoreReturned { node: NodeId },
    RemovedStoreReplaced { node: NodeId },
    ExpiredTokenRemoved { name: String },
    MaintenanceGranted { node: NodeId },
    NodeSetAside { node: NodeId, wait_ms: u64 },
    NodeReadmitted { node: NodeId, obstacle: Option<AsideObstacle> },
    TakenOver { from: NodeId, to: NodeId },
    CompleteCopyPromoted { node: NodeId },
    ComparisonGivenUp { node: NodeId },
    SettingsChanged,
    TimeoutSettled { timeout_ms: u64, except_nodes: usize },
    VerificationStarted { id: Revision },
    VerificationDone { id: Revision, copies: u64, verified: u64, repaired: u64, left: UnresolvedRows },
    DamageFound { rows: u64, files: u64, finding: String },
    DamageRepaired { rows: u64, files: u64 },
    RowsLost { rows: u64, ids: String },
    RowsDiffer { rows: u64, ids: String },
    RowsResolved { lost: u64, differing: u64 },
    Brought(BroughtMessage),
    Collection(CollectionMessage),
    Ca(CaMessage),
}

impl Message {
    /// Returns the event's kind, which is stored and never changes, and its sentence.
    pub(super) fn render(&self) -> (&'static str, String) {
        match self {
            Self::NodeStopped { node } => ("node_down", format!("{node} stopped gracefully")),
            Self::LabelsRestored { node } => {
                ("restore_labels_recovered", format!("the labels of {node} were edited after the backup"))
            }
            Self::PartitionsEnabled { node } => {
                ("partitions_supported", format!("{node} supports partitions"))
            }
            Self::RemovedStoreReturned { node } => {
                ("node_intent", format!("{node} takes no copies, because it was removed within the last day"))
            }
            Self::RemovedStoreReplaced { node } => {
                ("node_intent", format!("{node} is schedulable, because it no longer has the removed store"))
            }
            // The command line reads the name from the second word.
            Self::ExpiredTokenRemoved { name } => {
                ("token_revoked", format!("token {name} had expired, and was removed for a new one"))
            }
            Self::MaintenanceGranted { node } => {
                ("maintenance_granted", format!("{node} has its turn in the maintenance queue"))
            }
            Self::NodeSetAside { node, wait_ms } => (
                "node_set_aside",
                format!("{node} is slow, and is set aside until it has been fast for {wait_ms} ms"),
            ),
            Self::NodeReadmitted { node, obstacle } => {
                let why = obstacle
                    .as_ref()
                    .map_or("no primary waits for it any more".to_owned(), AsideObstacle::to_string);
                ("node_readmitted", format!("{node} is no longer set aside, because {why}"))
            }
            Self::TakenOver { from, to } => {
                ("failover", format!("{to} takes over from {from} in shared storage"))
            }
            Self::CompleteCopyPromoted { node } => {
                ("failover", format!("{node} takes over with a complete copy"))
            }
            Self::ComparisonGivenUp { node } => (
                "primary_forced",
                format!("{node} leads without a comparison with a complete copy; data loss accepted"),
            ),
            Self::SettingsChanged => ("settings_changed", "the cluster settings were changed".to_owned()),
            Self::TimeoutSettled { timeout_ms, except_nodes } => {
                ("failure_timeout_lowered", timeout_settled(*timeout_ms, *except_nodes))
            }
            Self::VerificationStarted { id } => ("verification_started", format!("verification {id}")),
            Self::VerificationDone { id, copies, verified, repaired, left } => {
                let UnresolvedRows { damaged, lost, differing } = left;
                let text = format!(
                    "verification {id}; copies verified: {verified} of {copies}; rows: {repaired} repaired, \
                     {damaged} still damaged, {lost} lost, {differing} differing"
                );
                ("verification_done", text)
            }
            Self::DamageFound { rows, files, finding } => {
                ("damage_found", format!("rows: {rows}, files: {files}; {finding}"))
            }
            Self::DamageRepaired { rows, files } => {
                ("damage_repaired", format!("rows: {rows}, files: {files}"))
            }
            Self::RowsLost { rows, ids } => ("rows_lost", format!("rows: {rows}; ids: {ids}")),
            Self::RowsDiffer { rows, ids } => ("rows_differ", format!("rows: {rows}; ids: {ids}")),
            Self::RowsResolved { lost, differing } => {
                ("rows_resolved", format!("rows left: {lost} lost, {differing} differing"))
            }
            Self::Brought(message) => message.render(),
            Self::Collection(message) => message.render(),
            Self::Ca(message) => message.render(),
        }
    }
}

fn timeout_settled(timeout_ms: u64, except_nodes: usize) -> String {
    let mut text = format!("the failure timeout of {timeout_ms} ms is in force");
    if except_nodes > 0 {
        text += &format!("; data nodes with a longer one until they register again: {except_nodes}");
    }
    text
}

/// Why a command is rejected. Return it with `Err(reason.into())`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(super) enum Reason {
    MinInSyncZero { factor: u32 },
    MinInSyncAboveFactor { min_in_sync: u32, factor: u32 },
    MemoryWatermarkOutOfRange { value: Thousandths },
    MalformedWindow,
    TooManyVerifications { limit: usize },
    TooManyLabels { labels: usize, limit: usize },
    OtherKind { kind: String, other: NodeId, its_kind: String },
    DurationOutOfRange { name: String, value_ms: u64, min_ms: u64, max_ms: u64 },
    TimeoutOutOfRange { value_ms: u64, min_ms: u64, max_ms: u64, heartbeat_ms: u64 },
    NodeNeedsPartitions { node: NodeId, name: String },
    PartitionsUnreported { shard: ShardId },
    CopyNeeded { node: NodeId, shard: ShardId },
    Set(SetReason),
    NotSetAside { node: NodeId, obstacle: AsideObstacle },
    OtherStorage { kind: Option<String>, other: NodeId, its_kind: Option<String> },
    NotForAttached(Unsupported),
    NoTakeOver { shard: ShardId, to: NodeId },
    SealWhileDown { node: NodeId },
    Brought(BroughtReason),
    Collection(CollectionReason),
    Pool(PoolReason),
    Ca(CaReason),
}

impl Reason {
    /// Returns the class of the rejection, which is stored and never changes, and its sentence.
    fn render(&self, name_of: NameOf<'_>) -> (RejectionCode, String) {
        use RejectionCode::{Conflict, Invalid};
        match self {
            Self::MinInSyncZero { factor } => {
                (Invalid, format!("min_in_sync must be from 1 to the replication_factor of {factor}, not 0"))
            }
            Self::MinInSyncAboveFactor { min_in_sync, factor } => {
                let text = format!(
                    "min_in_sync {min_in_sync} would exceed replication_factor {factor}, so no shard could \
                     accept writes; one request can change both"
                );
                (Invalid, text)
            }
            Self::MemoryWatermarkOutOfRange { value } => {
                (Invalid, format!("memory_watermark must be above 0 and at most 1, not {value}"))
            }
            Self::DurationOutOfRange { name, value_ms, min_ms, max_ms } => {
                (Invalid, format!("{name} must be from {min_ms} to {max_ms}, not {value_ms}"))
            }
            Self::TimeoutOutOfRange { value_ms, min_ms, max_ms, heartbeat_ms } => {
                let text = format!(
                    "failure_timeout_ms must be from {min_ms} ms (at least 2.5 heartbeat intervals of {heartbeat_ms} ms) to \
                     {max_ms} ms, not {value_ms} ms"
                );
                (Invalid, text)
            }
            Self::MalformedWindow => (Invalid, "balance_window needs two different times and a zone".into()),
            Self::TooManyVerifications { limit } => {
                (Conflict, format!("{limit} verifications are running, which is the limit"))
            }
            Self::TooManyLabels { labels, limit } => {
                let text = format!(
                    "with the labels that an operator has set, the node would have {labels}, and the limit is {limit}"
                );
                (Invalid, text)
            }
            Self::OtherKind { kind, other, its_kind } => (Invalid, other_kind(kind, other, its_kind)),
            Self::NodeNeedsPartitions { node, name } => {
                let text = format!(
                    "{node} holds copies of the partitioned collection {name}, but does not declare support for partitions: run \
                     its previous program until it is drained"
                );
                (Invalid, text)
            }
            Self::PartitionsUnreported { shard } => (
                Conflict,
                format!("shard {shard} has changed since its primary reported its partitions: retry"),
            ),
            Self::CopyNeeded { node, shard } => {
                (Conflict, format!("shard {} would have too few copies without {node}", name_of(*shard)))
            }
            Self::Set(reason) => reason.render(),
            Self::NotSetAside { node, obstacle } => {
                (Conflict, format!("{node} can't be set aside: {obstacle}"))
            }
            Self::OtherStorage { kind, other, its_kind } => {
                (Invalid, other_storage(kind.as_deref(), other, its_kind.as_deref()))
            }
            Self::NotForAttached(what) => (Invalid, what.sentence().to_owned()),
            Self::NoTakeOver { shard, to } => {
                (Conflict, format!("{to} may not take over shard {}", name_of(*shard)))
            }
            Self::SealWhileDown { node } => (Conflict, format!("{node} is down")),
            Self::Brought(reason) => reason.render(name_of),
            Self::Collection(reason) => reason.render(),
            Self::Pool(reason) => (Invalid, reason.sentence()),
            Self::Ca(reason) => reason.render(),
        }
    }
}

fn other_kind(kind: &str, other: &NodeId, its_kind: &str) -> String {
    format!(
        "this data node is of the kind {kind:?}, but {other} is registered as {its_kind:?}, and the two would damage each \
         other's collections. Check this node's program, layout and coordinators. If {other} was the mistake, stop and remove it"
    )
}

fn other_storage(kind: Option<&str>, other: &NodeId, its_kind: Option<&str>) -> String {
    let named = |kind: Option<&str>| kind.map_or("no kind".to_owned(), |kind| format!("the kind {kind:?}"));
    format!(
        "this data node has {}, but {other} is registered with {}. Attached servers need a cluster of their own, in which all \
         have the same `--storage`. Check this node's flags and coordinators",
        named(kind),
        named(its_kind)
    )
}

/// Inside the state machine, and so in a cached outcome, `detail` holds the reason as JSON. Released answers
/// contain rejections, so their type can't get a field for it. [`Outcome::rendered`] makes it a sentence.
impl From<Reason> for Rejection {
    fn from(reason: Reason) -> Self {
        let detail = serde_json::to_string(&Coded { reason: &reason }).expect("a reason is plain data");
        Self { code: reason.render(&|shard| shard.to_string()).0, detail }
    }
}

/// Makes each reason a JSON object, even one without arguments. No stored sentence starts with a brace.
#[derive(Serialize, Deserialize)]
struct Coded<R> {
    reason: R,
}

impl Outcome {
    /// Turns each coded rejection into a sentence. Every outcome passes here when it leaves the state machine.
    pub(super) fn rendered(mut self, name_of: NameOf<'_>) -> Self {
        match &mut self.result {
            Err(rejection) => render(name_of, rejection),
            Ok(Answer::Migrations { started, .. }) => render_each(name_of, started),
            Ok(Answer::Coordinated { changes }) => render_each(name_of, changes),
            Ok(
                Answer::Done
                | Answer::Registered { .. }
                | Answer::Node { .. }
                | Answer::Shard { .. }
                | Answer::Policy { .. }
                | Answer::Reported { .. },
            ) => {}
        }
        self
    }
}

fn render_each<T>(name_of: NameOf<'_>, results: &mut [Result<T, Rejection>]) {
    results
        .iter_mut()
        .filter_map(|result| result.as_mut().err())
        .for_each(|rejection| render(name_of, rejection));
}

fn render(name_of: NameOf<'_>, rejection: &mut Rejection) {
    if rejection.detail.starts_with('{')
        && let Ok(Coded::<Reason> { reason }) = serde_json::from_str(&rejection.detail)
    {
        rejection.detail = reason.render(name_of).1;
    }
}
