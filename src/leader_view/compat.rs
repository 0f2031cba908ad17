//! Deprecated aliases that keep renamed types of the leader view reachable under the names of earlier releases.

use super::{LastHeartbeat, LeaderView};

/// The former name of [`LeaderView`].
#[deprecated(note = "use `LeaderView`")]
pub type Soft = LeaderView;

/// The former name of [`LastHeartbeat`].
#[deprecated(note = "use `LastHeartbeat`")]
pub type SoftNode = LastHeartbeat;
