//! Released names of types that have been renamed.

use super::{LastHeartbeat, LeaderView};

/// The former name of [`LeaderView`].
#[deprecated(note = "use `LeaderView`")]
pub type Soft = LeaderView;

/// The former name of [`LastHeartbeat`].
#[deprecated(note = "use `LastHeartbeat`")]
pub type SoftNode = LastHeartbeat;
