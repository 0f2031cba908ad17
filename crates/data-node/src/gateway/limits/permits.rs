//! A semaphore that is fair among tenants. Every limit that one tenant could otherwise exhaust is one of these. The module `shares`
//! makes the decisions.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::oneshot;

use super::shares::{Shares, Tenant};

/// Abandoned requests are removed after this many waits, so that they can't grow the queues while no permit is released.
const WAITS_PER_SWEEP: usize = 256;

/// A pool of permits. Clones share it.
#[derive(Clone)]
pub struct Permits(Arc<Pool>);

struct Pool {
    shares: Mutex<Shares<Waiter>>,
    waits: AtomicUsize,
}

struct Waiter {
    /// Marks the waiters that [`Permits::move_to_back`] moves together.
    tag: usize,
    grant: oneshot::Sender<Permit>,
}

/// Permits of one tenant, released on drop.
pub struct Permit {
    /// `None` once they are released.
    pool: Option<Permits>,
    tenant: Tenant,
    count: usize,
}

impl Permits {
    /// Creates a pool in which a lone tenant gets `count` permits. It has half as many again, and at least four more.
    pub fn new(count: usize) -> Self {
        Self(Arc::new(Pool { shares: Mutex::new(Shares::new(count)), waits: AtomicUsize::new(0) }))
    }

    /// Takes `count` permits without waiting. Returns `None` if they exceed the tenant's share.
    pub fn try_acquire(&self, tenant: Tenant, count: usize) -> Option<Permit> {
        let is_taken = self.shares().take(tenant, count);
        is_taken.then(|| self.permit(tenant, count))
    }

    /// Waits for one permit. The caller has to bound the wait, and the number of waiters.
    pub async fn acquire(&self, tenant: Tenant) -> Option<Permit> {
        self.acquire_tagged(tenant, 0).await
    }

    pub(super) async fn acquire_tagged(&self, tenant: Tenant, tag: usize) -> Option<Permit> {
        let granted = {
            let mut shares = self.shares();
            if shares.take(tenant, 1) {
                return Some(self.permit(tenant, 1));
            }
            if self.0.waits.fetch_add(1, Ordering::Relaxed).is_multiple_of(WAITS_PER_SWEEP) {
                shares.retain(|waiter| !waiter.grant.is_closed());
            }
            let (grant, granted) = oneshot::channel();
            shares.edit_queue(tenant, |queue| queue.push_back(Waiter { tag, grant }));
            granted
        };
        granted.await.ok()
    }

    /// Moves the waiters with `tag` behind the tenant's other ones.
    pub(super) fn move_to_back(&self, tenant: Tenant, tag: usize) {
        self.shares().edit_queue(tenant, |queue| move_to_back(queue, tag));
    }

    /// Releases `permit`, and blocks until it returns: after the tenant's other waiters, but before those with `tag`.
    pub(super) fn reacquire_blocking(&self, permit: Permit, tag: usize) -> Option<Permit> {
        let (grant, granted) = oneshot::channel();
        self.shares().edit_queue(permit.tenant, |queue| {
            queue.push_front(Waiter { tag, grant });
            move_to_back(queue, tag);
        });
        drop(permit);
        granted.blocking_recv().ok()
    }

    fn permit(&self, tenant: Tenant, count: usize) -> Permit {
        Permit { pool: Some(self.clone()), tenant, count }
    }

    fn shares(&self) -> MutexGuard<'_, Shares<Waiter>> {
        self.0.shares.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn move_to_back(queue: &mut VecDeque<Waiter>, tag: usize) {
    // The sort is stable.
    queue.make_contiguous().sort_by_key(|waiter| waiter.tag == tag);
}

impl Permit {
    pub(super) fn count(&self) -> usize {
        self.count
    }

    /// Adds `other`, which must be of the same pool and tenant.
    pub(super) fn merge(&mut self, mut other: Self) {
        self.count += other.count;
        other.pool = None;
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let Some(pool) = self.pool.take() else { return };
        let mut shares = pool.shares();
        shares.release(self.tenant, self.count);
        while let Some((tenant, waiter)) = shares.grant() {
            // If the waiter gives up meanwhile, sending may drop the permit, which takes the lock.
            drop(shares);
            let sent = waiter.grant.send(pool.permit(tenant, 1));
            shares = pool.shares();
            if let Err(mut unused) = sent {
                // Releasing it here avoids a recursion.
                unused.pool = None;
                shares.release(tenant, 1);
            }
        }
    }
}
