//! Sends a call to one control node after another, until there is a final response or the call's deadline passes.

use std::time::Duration;

use tokio::time::Instant;

use super::attempt::{Attempt, Raw};
use super::hedge::LateAttempts;
use super::{Backoff, Call, ControlClient, ControlError, millis};

impl ControlClient {
    pub(super) async fn send_raw(&self, call: &Call) -> Result<(Raw, usize), ControlError> {
        let inner = &self.inner;
        let deadline_ms = call.deadline_ms.unwrap_or(inner.options.deadline_ms);
        let begun = Instant::now();
        let deadline = begun + Duration::from_millis(deadline_ms);
        let mut backoff = Backoff::new(50, 2_000);
        let mut last = String::from("none was made");
        let mut last_response: Option<String> = None;
        let (mut tries, mut rounds) = (0_u32, 0_u32);
        let mut late = LateAttempts::default();
        while Instant::now() < deadline {
            let attempt_ms = call.attempt_ms(inner.options.attempt_timeout_ms, rounds);
            let (mut retry_after_ms, mut responsive) = (0_u64, None);
            let mut round = inner.endpoints.round(call);
            while let Some(by) = round.next().filter(|_| Instant::now() < deadline) {
                if !call.urgent
                    && !if tries == 0 { inner.retries.record_call() } else { inner.retries.try_retry() }
                {
                    return Err(ControlError::RetriesExhausted { tries, last });
                }
                tries += 1;
                let until = deadline.min(Instant::now() + Duration::from_millis(attempt_ms));
                let (by, attempt) = self.next_attempt(call, by, until, &mut late).await;
                match attempt {
                    Attempt::Answer(raw) => return Ok(self.answered(call, raw, by)),
                    Attempt::Refused(problem) => return Err(ControlError::Refused(problem)),
                    Attempt::Retryable { why, retry_after_ms: wait, leader_url } => {
                        last = format!("{}: {why}", self.url_of(by));
                        last_response = Some(last.clone());
                        tracing::debug!(last, path = call.path, "trying the next control node");
                        retry_after_ms = retry_after_ms.max(wait);
                        inner.endpoints.note_failure(by);
                        if let Some(leader) = leader_url.and_then(|url| inner.endpoints.set_leader(&url)) {
                            round.redirect(leader);
                        }
                        responsive = responsive.or(Some(by));
                    }
                    Attempt::NoResponse { why } => {
                        // A silent node must not hide what another has responded. Nor must an attempt that the deadline
                        // cut short hide why the one before it failed.
                        let is_cut_short = tries > 1 && Instant::now() >= deadline;
                        let failure = format!("{}: {why}", self.url_of(by));
                        last = match &last_response {
                            Some(response) => format!("{response}; then {failure}"),
                            None if is_cut_short && failure != last => format!("{last}; then {failure}"),
                            None => failure,
                        };
                        tracing::debug!(last, path = call.path, "trying the next control node");
                        inner.endpoints.note_failure(by);
                    }
                }
            }
            if let Some(by) = responsive.filter(|_| !call.urgent) {
                // A control node that is reachable but can't serve the request may know members that can.
                self.refresh_members(by, deadline).await;
            }
            rounds = rounds.saturating_add(1);
            let wait = Duration::from_millis(backoff.next_ms().saturating_add(retry_after_ms));
            match late.wait(deadline.min(Instant::now() + wait)).await {
                Some((by, Attempt::Answer(raw))) => return Ok(self.answered(call, raw, by)),
                Some((_, Attempt::Refused(problem))) => return Err(ControlError::Refused(problem)),
                Some(_) | None => {}
            }
        }
        Err(ControlError::Unavailable { waited_ms: millis(begun.elapsed()), last })
    }

    /// Makes one attempt, which is cancelled at `until`.
    pub(super) async fn attempt(&self, call: &Call, by: usize, until: Instant) -> Attempt {
        let attempt = self.attempt_at(call, self.url_of(by));
        tokio::time::timeout_at(until, attempt).await.unwrap_or_else(|_| timed_out())
    }

    /// Makes the next attempt of a call. If the call is hedged, the result may be that of an earlier attempt at another node.
    async fn next_attempt<'a>(
        &'a self,
        call: &'a Call,
        by: usize,
        until: Instant,
        late: &mut LateAttempts<'a>,
    ) -> (usize, Attempt) {
        if !call.is_hedged {
            return (by, self.attempt(call, by, until).await);
        }
        let first = late.race(by, Box::pin(self.attempt_at(call, self.url_of(by))), until).await;
        first.unwrap_or_else(|| (by, timed_out()))
    }

    async fn attempt_at(&self, call: &Call, url: String) -> Attempt {
        self.exchange(call, &url).await.unwrap_or_else(|error| Attempt::NoResponse { why: error.to_string() })
    }

    fn answered(&self, call: &Call, raw: Raw, by: usize) -> (Raw, usize) {
        if !raw.has_leader {
            // The other members may be unknown so far.
            self.inner.endpoints.note_failure(by);
        }
        if !call.is_stale_read {
            self.inner.endpoints.note_response(by);
        }
        (raw, by)
    }
}

fn timed_out() -> Attempt {
    Attempt::NoResponse { why: "timed out waiting for a response".to_owned() }
}
