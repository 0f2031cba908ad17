//! The released name of a type that has been renamed.

use super::ShardRates;

/// The former name of [`ShardRates`].
#[deprecated(note = "use `ShardRates`")]
pub type Told = ShardRates;
