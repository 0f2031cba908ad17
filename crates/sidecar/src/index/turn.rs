//! Lets a query's thread wait for its turn at an index, and check its request meanwhile without losing its position.

use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::Duration;

use ruvector_cluster_data_node::unstable::{Permits, Tenant};

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

/// Returns a function that blocks this thread for at most the given time, and returns whether it has one of `turns`. Its first
/// call joins the queue. Dropping it leaves the queue, or ends the turn.
pub(super) fn waiter(turns: &Permits, tenant: Tenant) -> impl FnMut(Duration) -> bool {
    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    let (mut acquiring, mut turn) = (Box::pin(turns.acquire(tenant)), Poll::Pending);
    move |timeout| {
        let mut poll = || {
            if turn.is_pending() {
                turn = acquiring.as_mut().poll(&mut Context::from_waker(&waker));
            }
            turn.is_ready()
        };
        if !poll() {
            thread::park_timeout(timeout);
        }
        poll()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quiet_partition_overtakes_the_waiting_queries_of_a_noisy_one() {
        let turns = Permits::new(1);
        let query = |partition: &'static str| waiter(&turns, Tenant::new((), (), (), partition));
        let mut noisy: Vec<_> = (0..4).map(|_| query("noisy")).collect();
        let started: Vec<_> = noisy.iter_mut().map(|has_turn| has_turn(Duration::ZERO)).collect();
        assert_eq!(started, [true, false, false, false]);
        assert!(query("quiet")(Duration::ZERO));
        drop(noisy.remove(0));
        let started: Vec<_> = noisy.iter_mut().map(|has_turn| has_turn(Duration::ZERO)).collect();
        assert_eq!(started, [true, false, false]);
    }
}
