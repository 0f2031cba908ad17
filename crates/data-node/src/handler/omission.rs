//! Decides what happens when a handler omits a step of a migration.
//!
//! For a handler that only follows its assignments, there is nothing to do, so the step succeeds. For one that stores data, a
//! success would let the migration delete the only copy of writes that never reached the target. So the step fails.
//!
//! A handler stores data if it lists copies, or implements `create` or `delete`. The migration must fail long before `delete` is
//! due, and Rust can't ask whether a method is implemented. So the defaults of those two methods are not `async`: they leave a mark
//! as soon as they are called. An `async` implementation does nothing until it is polled, which the probe never does.
//!
//! Caveat: a handler that stores data in `assigned` alone has the same methods and results as one that only logs its assignments,
//! whose migrations must succeed. No rule can tell them apart. It has no `delete` though, so the source's data stay on its disk.

use std::cell::Cell;
use std::sync::Arc;

use futures::future::{self, BoxFuture};
use ruvector_cluster_protocol::ids::ShardId;
use ruvector_cluster_protocol::wire::Assignment;
use tokio_util::sync::CancellationToken;

use super::{Duty, DutyError, ShardHandler};

/// The probe names this shard, which no cluster has, in case a hand-written method acts before it is polled.
const NO_SHARD: ShardId = ShardId(u32::MAX);

/// The future of a task.
type Task<'a> = BoxFuture<'a, Result<(), DutyError>>;

thread_local! {
    /// Set by [`succeed`].
    static WAS_DEFAULT: Cell<bool> = const { Cell::new(false) };
}

/// Declares a task whose default is [`succeed`]. The signature is what `async_trait` makes of an `async fn`.
macro_rules! detectable_default {
    ($(#[$docs:meta])* $method:ident) => {
        $(#[$docs])*
        ///
        /// # Implementing
        #[doc = concat!("Write `async fn ", stringify!($method), "(&self, duty: &Duty) -> Result<(), DutyError>`.")]
        fn $method<'life0, 'life1, 'async_trait>(
            &'life0 self,
            _duty: &'life1 Duty,
        ) -> std::pin::Pin<Box<dyn Future<Output = Result<(), DutyError>> + Send + 'async_trait>>
        where
            'life0: 'async_trait,
            'life1: 'async_trait,
            Self: 'async_trait,
        {
            omission::succeed()
        }
    };
}
pub(super) use detectable_default;

/// The default of `create` and `delete`.
pub(super) fn succeed() -> Task<'static> {
    WAS_DEFAULT.set(true);
    Box::pin(future::ready(Ok(())))
}

/// The default of `method`, which is a step that protects data.
pub(super) fn succeed_without_data(
    handler: &(impl ShardHandler + ?Sized),
    duty: &Duty,
    method: &str,
) -> Result<(), DutyError> {
    if !stores_data(handler, duty) {
        return Ok(());
    }
    Err(DutyError::Failed(format!(
        "the node's ShardHandler stores data, but lacks `{method}`: implement it, if only to return Ok(())"
    )))
}

fn stores_data(handler: &(impl ShardHandler + ?Sized), duty: &Duty) -> bool {
    let assignment = Arc::new(Assignment { shard: NO_SHARD, ..Assignment::clone(&duty.assignment) });
    let probe = Duty { assignment, cancel: CancellationToken::new(), ..duty.clone() };
    probe.cancel.cancel();
    !handler.held().is_empty()
        || is_implemented(|| handler.create(&probe))
        || is_implemented(|| handler.delete(&probe))
}

fn is_implemented<'a>(call: impl FnOnce() -> Task<'a>) -> bool {
    WAS_DEFAULT.set(false);
    drop(call());
    !WAS_DEFAULT.get()
}
