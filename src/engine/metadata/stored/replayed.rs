//! The superseded commands, which older releases proposed.
//!
//! A node that rebuilds its state replays entries of any age, and a leader of the last release still proposes some of these. Their
//! successors have other effects, so they can't be decoded as those. `apply/replayed.rs` keeps their rules.

use ruvector_cluster_protocol::ids::{Incarnation, NodeId, Revision};
use ruvector_cluster_protocol::wire::WithoutQuorum;
use serde::{Deserialize, Serialize};

use crate::engine::metadata::register::Register;

/// A command that is decoded and applied, but never proposed.
///
/// Unlike `Command::RegisterNode`, the registrations neither mark a store as new nor release its roles.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Replayed {
    /// Registers a data node that has no optional features.
    #[serde(skip)] // `Tagged` encodes it.
    Register(Register),
    /// Registers a data node that supports collections.
    #[serde(rename = "register")]
    RegisterCollections {
        /// The registration.
        register: Register,
        /// Whether the node holds no copies of `default`.
        named_only: bool,
    },
    /// Like `RegisterCollections`, but refuses a node whose kind differs from that of the other nodes.
    RegisterKind {
        /// The registration.
        register: Register,
        /// Whether the node holds no copies of `default`.
        named_only: bool,
        /// What the node stores.
        kind: String,
    },
    /// Like `RegisterCollections` or `RegisterKind`, for a node that also supports partitions.
    RegisterPartitions {
        /// The registration.
        register: Register,
        /// Whether the node holds no copies of `default`.
        named_only: bool,
        /// What the node stores, if it has declared that.
        kind: Option<String>,
    },
    /// Records that a data node supports collections. It registered before the cluster did.
    #[serde(rename = "enable")]
    EnableCollections {
        /// The node.
        node: NodeId,
        /// Rejected if stale.
        incarnation: Incarnation,
    },
    /// Like `EnableCollections`, for a node that also supports partitions.
    EnablePartitions {
        /// The node.
        node: NodeId,
        /// Rejected if stale.
        incarnation: Incarnation,
    },
    /// Sets `without_quorum`. Unlike `SettingsCommand::Set`, it checks no other setting, and leaves the row of `default` alone.
    SetWithoutQuorum {
        /// The new value.
        value: WithoutQuorum,
        /// The revision that the settings must still have.
        if_match: Option<Revision>,
    },
}
