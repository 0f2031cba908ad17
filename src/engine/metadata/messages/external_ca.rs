//! The events and rejections of a cluster whose certificates come from an external CA.

use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::security::{NodeKind, Trust};
use serde::{Deserialize, Serialize};

use crate::engine::metadata::outcome::RejectionCode;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(in crate::engine::metadata) enum CaMessage {
    MoveBegun { trust: Trust },
    MoveFinished,
    KeyDenied { subject: String },
    NameBarred { kind: NodeKind, node: NodeId },
    NameReadmitted { kind: NodeKind, node: NodeId },
    NameForgotten { name: String, limit: usize },
    GossipKeyReplaced,
}

impl CaMessage {
    pub(super) fn render(&self) -> (&'static str, String) {
        match self {
            Self::MoveBegun { trust } => {
                ("ca_move_begun", format!("nodes call each other with their certificates for {trust}"))
            }
            Self::MoveFinished => {
                ("ca_move_finished", "certificates of the built-in CA are no longer accepted".to_owned())
            }
            Self::KeyDenied { subject } => {
                ("certificate_denied", format!("the key of the certificate {subject:?} is refused"))
            }
            Self::NameBarred { kind, node } => {
                ("name_barred", format!("certificates of the removed {kind} node {node} are refused"))
            }
            Self::NameReadmitted { kind, node } => {
                ("name_readmitted", format!("certificates of {kind} node {node} are accepted again"))
            }
            Self::NameForgotten { name, limit } => (
                "name_forgotten",
                format!(
                    "certificates of {name} are accepted again, since only {limit} removals are recorded"
                ),
            ),
            Self::GossipKeyReplaced => {
                ("gossip_key_replaced", "the leader generates a new gossip key".to_owned())
            }
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(in crate::engine::metadata) enum CaReason {
    BuiltIn,
    NotADomain { trust: Trust },
    OtherDomain { committed: Trust },
    TooManyDenials { limit: usize },
    NotBarred { kind: NodeKind, node: NodeId },
}

impl CaReason {
    pub(super) fn render(&self) -> (RejectionCode, String) {
        use RejectionCode::{Conflict, Invalid, NotFound};
        match self {
            Self::BuiltIn => {
                let text = "this requires an external CA, and the cluster uses the built-in one. To void a data node's key, \
                            run `ruvector-cluster nodes rekey`. To replace the CA and the gossip key, run \
                            `ruvector-cluster security rotate`";
                (Conflict, text.to_owned())
            }
            Self::NotADomain { trust } => (Invalid, format!("the trust id {trust} is not a domain")),
            Self::OtherDomain { committed } => {
                (Conflict, format!("the cluster already uses an external CA, with --trust {committed}"))
            }
            Self::TooManyDenials { limit } => {
                let text = format!(
                    "a cluster denies at most {limit} certificates that have not expired: replace the CA that issued them"
                );
                (Invalid, text)
            }
            Self::NotBarred { kind, node } => {
                let text = format!(
                    "{kind} node {node} is not among the removed nodes that `ruvector-cluster security status` lists"
                );
                (NotFound, text)
            }
        }
    }
}
