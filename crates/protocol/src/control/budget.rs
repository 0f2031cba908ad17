//! Limits how often a client retries calls to the control nodes. All calls of the client share one token bucket, the *retry
//! budget*.
//!
//! Each retry takes one token. Each new call adds a fraction of a token, and the bucket also refills over time. While the control
//! nodes are healthy, the bucket is full. A full bucket has enough tokens to ride out an election or the loss of a control node.
//! A longer outage can empty the bucket. The client can then retry only as fast as tokens are added. For example, if each new
//! call adds a tenth of a token, the client makes at most one retry per ten calls, plus the retries that the refill over time
//! allows. The design follows Finagle's RetryBudget and "Site Reliability Engineering", chapter 21.

use std::sync::{Mutex, PoisonError};

use tokio::time::Instant;

/// Limits a client's retries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RetryBudget {
    /// Retries allowed per 100 calls.
    pub percent: u32,
    /// Additional retries allowed per second, for clients that make few calls.
    pub per_s: u32,
    /// Capacity of the bucket, in retries. A new client starts with a full bucket.
    pub most: u32,
}

impl Default for RetryBudget {
    /// Uses Finagle's values: 20 percent, 10 per second, and a capacity of 100.
    fn default() -> Self {
        Self { percent: 20, per_s: 10, most: 100 }
    }
}

const TOKEN: u64 = 1_000;

#[derive(Debug)]
struct Bucket {
    /// The balance, in thousandths of a token.
    balance: u64,
    filled: Instant,
}

#[derive(Debug)]
pub(super) struct Tokens {
    budget: RetryBudget,
    bucket: Mutex<Option<Bucket>>,
}

impl Tokens {
    pub(super) fn new(budget: RetryBudget) -> Self {
        Self { budget, bucket: Mutex::new(None) }
    }

    /// Counts the first attempt of a call, which is always allowed.
    pub(super) fn record_call(&self) -> bool {
        self.change(|balance| *balance += u64::from(self.budget.percent) * TOKEN / 100);
        true
    }

    /// Takes a token for a retry. Returns false if there is none.
    pub(super) fn try_retry(&self) -> bool {
        self.change(|balance| match balance.checked_sub(TOKEN) {
            Some(left) => {
                *balance = left;
                true
            }
            None => false,
        })
    }

    fn change<T>(&self, change: impl FnOnce(&mut u64) -> T) -> T {
        let mut bucket = self.bucket.lock().unwrap_or_else(PoisonError::into_inner);
        let (now, most) = (Instant::now(), u64::from(self.budget.most) * TOKEN);
        let bucket = bucket.get_or_insert(Bucket { balance: most, filled: now });
        let passed_ms = super::millis(now - bucket.filled);
        // One token per second is a thousandth per millisecond.
        let more = passed_ms.saturating_mul(u64::from(self.budget.per_s));
        bucket.filled = now;
        bucket.balance = bucket.balance.saturating_add(more).min(most);
        let changed = change(&mut bucket.balance);
        bucket.balance = bucket.balance.min(most);
        changed
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn budget_refills_per_call_and_per_second() {
        let tokens = Tokens::new(RetryBudget { percent: 20, per_s: 2, most: 10 });
        let taken = || std::iter::from_fn(|| tokens.try_retry().then_some(())).take(1_000).count();
        assert_eq!(taken(), 10, "the bucket starts full");
        for _ in 0..25 {
            assert!(tokens.record_call());
        }
        assert_eq!(taken(), 5, "a fifth of the calls");
        tokio::time::advance(Duration::from_secs(3)).await;
        assert_eq!(taken(), 6, "two a second");
        tokio::time::advance(Duration::from_secs(3_600)).await;
        assert_eq!(taken(), 10, "limited by the capacity");
    }
}
