//! The JSON messages to and between simulated data nodes.

use bytes::Bytes;
use ruvector_cluster_data_node::copies::{Addressee, ConfirmCall, Outcome};
use ruvector_cluster_data_node::replica::fencing::Confirmation;
use ruvector_cluster_data_node::replica::wire::{Answer, Request};
use ruvector_cluster_data_node::unstable::Origin;
use ruvector_cluster_protocol::ids::{CollectionId, Epoch, NodeId, Position, Revision, ShardId};
use ruvector_cluster_protocol::write_id::WriteId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// A message to a data node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Message {
    /// From the node of another copy.
    Peer {
        /// The intended recipient.
        to: NodeId,
        /// What the sender knows about the recipient.
        addressee: Option<Addressee>,
        /// The shard.
        shard: ShardId,
        /// The sender's node.
        from: NodeId,
        /// The request.
        request: Request,
    },
    /// From the node of some primaries, which asks for confirmations of their epochs.
    Confirm {
        /// The intended recipient.
        to: NodeId,
        /// The request.
        call: ConfirmCall,
    },
    /// From another node's failure detector.
    Probe {
        /// The intended recipient.
        to: NodeId,
    },
    /// From a client.
    Client {
        /// The intended recipient.
        to: NodeId,
        /// The key's shard.
        shard: ShardId,
        /// The epoch that the client routed by.
        epoch: Option<Epoch>,
        /// The key.
        key: String,
        /// The operation.
        act: Act,
        /// What identifies a write.
        sender: Sender,
        /// The client's timeout, after which it disconnects.
        timeout_ms: u64,
    },
    /// From a gateway, which has found the shard by a collection's name.
    Named {
        /// The intended recipient.
        to: NodeId,
        /// The name.
        name: Name,
        /// The key's shard.
        shard: ShardId,
        /// The key.
        key: String,
        /// The operation.
        act: Act,
    },
}

/// What lets a primary recognize a repeated or late write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sender {
    /// The client's attempt.
    pub id: Option<WriteId>,
    /// The gateway.
    pub origin: Option<Origin>,
}

/// The name by which a gateway has found a collection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Name {
    /// The collection.
    pub collection: CollectionId,
    /// Its name or alias.
    pub name: String,
    /// The revision of the gateway's record.
    pub revision: Revision,
}

/// A client's operation on a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Act {
    /// Sets the value.
    Put(String),
    /// Sets the value if the key has this stamp.
    PutIf(String, Position),
    /// Deletes the key.
    Delete,
    /// Logs a marker, if the shard has this number of cuts.
    Mark(usize),
    /// Returns the value.
    Get,
    /// Returns the value at any in-sync copy.
    GetStale,
}

/// A data node's reply.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// To a node.
    Peer(Answer),
    /// To a request for confirmations.
    Confirmations(Vec<Confirmation>),
    /// To a probe.
    Alive,
    /// To a put or a delete.
    Written(Position),
    /// To a write that an attempt in an earlier epoch has made.
    Repeated {
        /// The epoch of the primary that replies.
        epoch: Epoch,
        /// The write's position.
        position: Position,
    },
    /// To a marker.
    Marked,
    /// To a conditional put that was skipped under this epoch.
    ConditionFailed(Epoch),
    /// To a get.
    Read {
        /// The epoch under which the read was served.
        epoch: Epoch,
        /// The position of the key's last write, if there is one.
        position: Option<Position>,
        /// Its value.
        value: Option<String>,
    },
    /// The request was rejected and had no effect.
    Refused {
        /// An epoch that is higher than the sender's, or the epoch of `primary`.
        epoch: Option<Epoch>,
        /// The name and address of the primary to use instead.
        primary: Option<(NodeId, String)>,
    },
    /// The request may have taken effect.
    Unknown,
}

impl Reply {
    /// Converts the outcome of a client's request to a reply. `done` builds the reply for a successful request.
    pub(super) fn of<T>(outcome: Outcome<T>, done: impl FnOnce(Epoch, T) -> Self) -> Self {
        match outcome {
            Outcome::Done { epoch, body } => done(epoch, body),
            Outcome::StaleEpoch { epoch } => Self::Refused { epoch: Some(epoch), primary: None },
            Outcome::NotPrimary { epoch, primary } => {
                let primary = primary.map(|primary| (primary.node, primary.addr));
                Self::Refused { epoch: Some(epoch), primary }
            }
            Outcome::Unavailable | Outcome::Fenced { .. } => Self::Refused { epoch: None, primary: None },
            Outcome::Unknown => Self::Unknown,
        }
    }
}

/// Serializes a message.
///
/// # Panics
/// If serialization fails, which it never does for these types.
#[must_use]
pub fn encode(message: &impl Serialize) -> Bytes {
    serde_json::to_vec(message).expect("messages have a JSON form").into()
}

/// Deserializes a message.
///
/// # Errors
/// If the bytes are not a valid `T`.
pub fn decode<T: DeserializeOwned>(bytes: &Bytes) -> Result<T, serde_json::Error> {
    serde_json::from_slice(bytes)
}
