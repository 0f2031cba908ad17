//! Randomized, exponentially growing delays between retries.

/// Exponential backoff with full jitter ("Exponential Backoff And Jitter", AWS Architecture Blog, 2015). Each delay is random,
/// between 0 and a bound that doubles up to a maximum, so that clients that failed together don't retry together.
#[derive(Clone, Debug)]
pub struct Backoff {
    bound_ms: u64,
    max_ms: u64,
}

impl Backoff {
    /// Creates a backoff whose first delay is at most `first_ms`. No delay exceeds `max_ms`.
    pub fn new(first_ms: u64, max_ms: u64) -> Self {
        Self { bound_ms: first_ms.max(1), max_ms: max_ms.max(1) }
    }

    /// Returns the next delay, in milliseconds.
    pub fn next_ms(&mut self) -> u64 {
        let bound = self.bound_ms.min(self.max_ms);
        self.bound_ms = self.bound_ms.saturating_mul(2).min(self.max_ms);
        crate::chance::in_range(0..=bound)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn delay_bound_doubles_up_to_the_maximum() {
        let draw = async {
            let (mut least, mut most) = ([u64::MAX; 6], [0; 6]);
            for _ in 0..2_000 {
                let mut backoff = Backoff::new(50, 400);
                for at in 0..6 {
                    let wait = backoff.next_ms();
                    least[at] = least[at].min(wait);
                    most[at] = most[at].max(wait);
                }
            }
            (least, most)
        };
        let (least, most) = crate::chance::seeded(1, draw).await;
        for (at, bound) in [50, 100, 200, 400, 400, 400].into_iter().enumerate() {
            assert!(least[at] <= bound / 20, "wait {at} begins at {}", least[at]);
            assert!(most[at] <= bound && most[at] >= bound - bound / 20, "wait {at} ends at {}", most[at]);
        }
    }
}
