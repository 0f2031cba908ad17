//! Defines how API types are encoded when they are part of a command, an outcome or the stored state.
//!
//! API types evolve with the API, and many ignore unknown fields when they are decoded. Ignoring fields is unsafe in the Raft
//! log: control nodes of different builds read the same entry, and a node that ignored a field would compute a different state.
//! So this module lists the encoded fields of each such type, and decoding fails on an unknown field. If a field is added to the
//! API type, compilation fails until the field has both an encoding here and an entry in `since.rs`, which records the version of
//! the command set that introduced each field.
//!
//! The API's fieldless enums (`Phase`, `MigrationKind`, `Intent`, `Strategy`) are used directly. Their variants are fixed, and
//! serde already rejects unknown variants.

use std::marker::PhantomData;

use ruvector_cluster_protocol::hashing::{Cut, PartitionHash, Separator};
use ruvector_cluster_protocol::ids::{
    Epoch, Incarnation, MigrationId, NodeId, Revision, ShardId, Thousandths,
};
use ruvector_cluster_protocol::wire;
use ruvector_cluster_protocol::wire::{MigrationKind, Phase, Strategy};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::engine::metadata::migration::Step;

/// The rebalance policy.
#[derive(Serialize, Deserialize)]
#[serde(remote = "wire::RebalancePolicy", deny_unknown_fields)]
pub(in crate::engine::metadata) struct Policy {
    enabled: bool,
    max_migrations: u32,
    max_in_per_node: u32,
    max_out_per_node: u32,
    max_bytes_per_s: u64,
    start_imbalance: Thousandths,
    stop_imbalance: Thousandths,
    down_grace_ms: u64,
    phase_timeout_ms: u64,
    mass_failure_share: Thousandths,
    mass_failure_hold_ms: u64,
    hot_factor: Thousandths,
    disk_watermark: Thousandths,
    strategy: Strategy,
}

/// An operator's edit of a node.
#[derive(Serialize, Deserialize)]
#[serde(remote = "wire::PatchNodeRequest", deny_unknown_fields)]
pub(in crate::engine::metadata) struct Patch {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    capacity: Option<Thousandths>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    zone: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    rack: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    labels: Option<std::collections::BTreeMap<String, String>>,
}

/// A data node's report about one shard.
#[derive(Serialize, Deserialize)]
#[serde(remote = "wire::Report", deny_unknown_fields)]
pub(in crate::engine::metadata) struct Report {
    shard: ShardId,
    epoch: Epoch,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    migration: Option<MigrationId>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    phase: Option<Phase>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    done: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    bytes_done: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    bytes_total: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    position: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    retired: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    lost: bool,
    #[serde(default, skip_serializing_if = "Option::is_none", with = "Maybe::<InSyncSet>")]
    in_sync_set: Option<wire::InSyncProposal>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    seal: Option<wire::Seal>,
}

/// The in-sync set that a primary proposes.
#[derive(Serialize, Deserialize)]
#[serde(remote = "wire::InSyncProposal", deny_unknown_fields)]
pub(in crate::engine::metadata) struct InSyncSet {
    if_version: u64,
    #[serde(with = "List::<InSyncMember>")]
    members: Vec<wire::InSyncMember>,
}

/// A member of a proposed in-sync set.
#[derive(Serialize, Deserialize)]
#[serde(remote = "wire::InSyncMember", deny_unknown_fields)]
pub(in crate::engine::metadata) struct InSyncMember {
    node: NodeId,
    incarnation: Incarnation,
}

/// Decodes a list of cuts. serde's `remote` can't build them, since the type is not exhaustive.
pub(in crate::engine::metadata) fn cuts<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Vec<Cut>, D::Error> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Fields {
        from: ShardId,
        into: ShardId,
        epoch: Epoch,
        separator: Option<Separator>,
        spread: Option<PartitionHash>,
    }
    let cuts = Vec::deserialize(deserializer)?.into_iter();
    let cut = |Fields { from, into, epoch, separator, spread }| {
        Cut::new(from, into, epoch).partitioned(separator, spread)
    };
    Ok(cuts.map(cut).collect())
}

/// The result of a report.
#[derive(Serialize, Deserialize)]
#[serde(remote = "wire::ReportResult", deny_unknown_fields)]
pub(in crate::engine::metadata) struct ReportResult {
    accepted: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    code: Option<String>,
}

/// A plan, stored so that a retry of its request can return it.
#[derive(Serialize, Deserialize)]
#[serde(remote = "wire::Plan", deny_unknown_fields)]
pub(in crate::engine::metadata) struct Plan {
    base_revision: Revision,
    #[serde(with = "List::<Move>")]
    moves: Vec<wire::Move>,
    #[serde(with = "Balance")]
    before: wire::Balance,
    #[serde(with = "Balance")]
    after: wire::Balance,
    lower_bound_moves: u64,
    #[serde(with = "List::<Infeasible>")]
    infeasible: Vec<wire::Infeasible>,
}

/// One move of a plan.
#[derive(Serialize, Deserialize)]
#[serde(remote = "wire::Move", deny_unknown_fields)]
pub(in crate::engine::metadata) struct Move {
    shard: ShardId,
    kind: MigrationKind,
    from: Option<NodeId>,
    to: Option<NodeId>,
    bytes: u64,
    reason: String,
}

/// How evenly copies are distributed.
#[derive(Serialize, Deserialize)]
#[serde(remote = "wire::Balance", deny_unknown_fields)]
pub(in crate::engine::metadata) struct Balance {
    imbalance: Thousandths,
    max_copies: u64,
    min_copies: u64,
}

/// A shard that a plan can't place.
#[derive(Serialize, Deserialize)]
#[serde(remote = "wire::Infeasible", deny_unknown_fields)]
pub(in crate::engine::metadata) struct Infeasible {
    shard: ShardId,
    code: String,
    detail: String,
}

/// A migration step. The variants have empty braces because serde accepts unknown fields for a unit variant.
#[derive(Serialize, Deserialize)]
#[serde(remote = "Step", rename_all = "snake_case", tag = "step", deny_unknown_fields)]
pub(in crate::engine::metadata) enum Stepped {
    Start {},
    CutOver {},
    TakeBack { error: String },
    Abort { error: String },
}

/// The log encoding of an API type.
pub(in crate::engine::metadata) trait Form {
    /// The API type.
    type Of;
    fn write<S: Serializer>(of: &Self::Of, serializer: S) -> Result<S::Ok, S::Error>;
    fn read<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Self::Of, D::Error>;
}

macro_rules! forms {
    ($($form:ident),*) => {$(
        impl Form for $form {
            type Of = wire::$form;
            fn write<S: Serializer>(of: &Self::Of, serializer: S) -> Result<S::Ok, S::Error> {
                Self::serialize(of, serializer)
            }
            fn read<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Self::Of, D::Error> {
                Self::deserialize(deserializer)
            }
        }
    )*};
}
forms!(Report, InSyncMember, ReportResult, Plan, Move, Infeasible);

impl Form for InSyncSet {
    type Of = wire::InSyncProposal;
    fn write<S: Serializer>(of: &Self::Of, serializer: S) -> Result<S::Ok, S::Error> {
        Self::serialize(of, serializer)
    }
    fn read<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Self::Of, D::Error> {
        Self::deserialize(deserializer)
    }
}

/// Serializes one value in its log encoding.
struct Written<'a, F: Form>(&'a F::Of);

impl<F: Form> Serialize for Written<'_, F> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        F::write(self.0, serializer)
    }
}

/// Deserializes one value from its log encoding.
struct Read<F: Form>(F::Of);

impl<'de, F: Form> Deserialize<'de> for Read<F> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        F::read(deserializer).map(Self)
    }
}

/// A serde adapter for a list of values in their log encoding.
pub(in crate::engine::metadata) struct List<F>(PhantomData<F>);

impl<F: Form> List<F> {
    pub(in crate::engine::metadata) fn serialize<S: Serializer>(
        all: &[F::Of],
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(all.iter().map(Written::<F>))
    }

    pub(in crate::engine::metadata) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Vec<F::Of>, D::Error> {
        let all = Vec::<Read<F>>::deserialize(deserializer)?;
        Ok(all.into_iter().map(|Read(of)| of).collect())
    }
}

/// A serde adapter for an optional value in its log encoding.
pub(in crate::engine::metadata) struct Maybe<F>(PhantomData<F>);

impl<F: Form> Maybe<F> {
    pub(in crate::engine::metadata) fn serialize<S: Serializer>(
        of: &Option<F::Of>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        of.as_ref().map(Written::<F>).serialize(serializer)
    }

    pub(in crate::engine::metadata) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Option<F::Of>, D::Error> {
        let of = Option::<Read<F>>::deserialize(deserializer)?;
        Ok(of.map(|Read(of)| of))
    }
}
