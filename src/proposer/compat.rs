//! Proposes the released forms of a log entry.

#![allow(deprecated, reason = "defines the deprecated items")]

use ruvector_cluster_raft::{Leadership, Node, ProposeError};

use super::propose_log_entry;
use crate::engine::metadata::{Entry, Envelope, Outcome};

/// Proposes a command and waits for its outcome. Works only on the leader.
///
/// # Errors
/// The reason why there is no outcome.
#[deprecated(note = "internal to the control node")]
pub async fn propose(node: &Node, envelope: &Envelope) -> Result<Outcome, ProposeError> {
    propose_entry(node, None, &envelope.clone().into()).await
}

/// Like [`propose`], but only if this node still leads in the term of `leadership`.
///
/// # Errors
/// The same as for `propose`.
#[deprecated(note = "internal to the control node")]
pub async fn propose_fenced(
    node: &Node,
    leadership: Leadership,
    envelope: &Envelope,
) -> Result<Outcome, ProposeError> {
    propose_entry(node, Some(leadership), &envelope.clone().into()).await
}

/// Proposes an entry of any version and waits for its outcome. With a `fence`, behaves like [`propose_fenced`].
///
/// # Errors
/// The same as for [`propose`].
#[deprecated(note = "internal to the control node")]
pub async fn propose_entry(
    node: &Node,
    fence: Option<Leadership>,
    entry: &Entry,
) -> Result<Outcome, ProposeError> {
    propose_log_entry(node, fence, &entry.clone().into()).await
}
