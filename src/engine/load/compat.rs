//! A deprecated alias that keeps a renamed type of the `load` module reachable under the name of earlier releases.

use super::ShardRates;

/// The former name of [`ShardRates`].
#[deprecated(note = "use `ShardRates`")]
pub type Told = ShardRates;
