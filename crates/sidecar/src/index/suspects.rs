//! Finds the row that makes `apply` fail, and limits how often it is retried. This module does no I/O.
//!
//! The changes of a failed batch become *suspects*, which are sent one at a time. A suspect is one version of a row, so a delete
//! or an overwrite is sent at once. Suspects outlast the program: otherwise each restart would end in the same crash.

use std::collections::BTreeMap;

use ruvector_cluster_data_node::node::SearchFault;
use ruvector_cluster_data_node::replica::Key;
use ruvector_cluster_protocol::ids::Position;

/// The maximum number of suspects: those of several batches.
const MAX_SUSPECTS: usize = 4_096;
/// How much of a key health shows.
const SHOWN_KEY_BYTES: usize = 96;
/// The maximum waits before a retry. A crash costs all indexes of the node, but an error costs only the call.
const MAX_WAIT_AFTER_CRASH_MS: u64 = 600_000;
const MAX_WAIT_AFTER_ERROR_MS: u64 = 4_000;
/// From this many failures on, a costly crash gets the maximum wait. Fewer may be a coincidence.
const CONCLUSIVE_FAILURES: u32 = 3;

/// How a call has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Harm {
    Error,
    Crash,
    /// A crash that no other call can have caused, and that has cost other collections their indexes.
    CostlyCrash,
}

impl Harm {
    /// Returns the wait after `failures` consecutive failures: none after the first, and then 1 s, 4 s, 16 s and so on.
    pub(super) fn wait_ms(self, failures: u32) -> u64 {
        let wait_ms =
            failures.checked_sub(2).map_or(0, |more| 4_u64.saturating_pow(more).saturating_mul(1_000));
        match self {
            Self::Error => wait_ms.min(MAX_WAIT_AFTER_ERROR_MS),
            Self::CostlyCrash if failures >= CONCLUSIVE_FAILURES => MAX_WAIT_AFTER_CRASH_MS,
            Self::Crash | Self::CostlyCrash => wait_ms.min(MAX_WAIT_AFTER_CRASH_MS),
        }
    }
}

#[derive(Debug)]
pub(super) struct Suspect {
    /// `None` for a removal.
    pub(super) position: Option<Position>,
    pub(super) harm: Harm,
    failures: u32,
    pub(super) retry_at_ms: u64,
    /// The cause, once it has failed on its own.
    why: Option<String>,
}

#[derive(Debug, Default)]
pub(super) struct Suspects(BTreeMap<Key, Suspect>);

impl Suspects {
    pub(super) fn get(&self, key: &Key, position: Option<Position>) -> Option<&Suspect> {
        self.0.get(key).filter(|suspect| suspect.position == position)
    }

    /// Records that a batch has failed.
    pub(super) fn blame(&mut self, batch: &[(&Key, Option<Position>)], harm: Harm, why: &str, now_ms: u64) {
        if self.0.len() + batch.len() > MAX_SUSPECTS {
            self.0.retain(|_, suspect| suspect.why.is_some() && suspect.retry_at_ms > now_ms);
        }
        for &(key, position) in batch {
            let failures = self.get(key, position).map_or(0, |suspect| suspect.failures).saturating_add(1);
            // A single crash may have had any cause.
            let why = (batch.len() == 1 && (harm == Harm::Error || failures > 1)).then(|| why.to_owned());
            self.0.insert(
                key.clone(),
                Suspect { position, harm, failures, retry_at_ms: now_ms + harm.wait_ms(failures), why },
            );
        }
    }

    /// Records that the index has taken a change. An older version clears nothing, since the newer one may come again.
    pub(super) fn clear(&mut self, key: &Key, position: Option<Position>) {
        if self.get(key, position).is_some() {
            self.0.remove(key);
        }
    }

    /// Describes the first row that has failed on its own, and for which `matters` holds. It gives no advice: only health
    /// knows whether other copies have indexed the row.
    pub(super) fn describe_first(&self, matters: impl Fn(&Key, &Suspect) -> bool) -> Option<SearchFault> {
        self.0.iter().find_map(|(key, suspect)| {
            let why = suspect.why.as_ref().filter(|_| matters(key, suspect))?;
            let shown = &key[..key.floor_char_boundary(SHOWN_KEY_BYTES)];
            let why = format!("the row {shown:?} can't be indexed: {why}");
            Some(SearchFault::FailedRow { key: key.to_string(), why })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn crashes_are_retried_ever_less_often_and_errors_soon() {
        assert_eq!(
            [1, 2, 3, 4, 99].map(|failures| Harm::Crash.wait_ms(failures)),
            [0, 1_000, 4_000, 16_000, 600_000]
        );
        assert_eq!([2, 3].map(|failures| Harm::CostlyCrash.wait_ms(failures)), [1_000, 600_000]);
        assert_eq!(Harm::Error.wait_ms(99), 4_000);
    }

    #[test]
    fn only_a_row_that_fails_alone_is_named() {
        let (mut suspects, a, b, at) =
            (Suspects::default(), Key::from("a"), Key::from("b"), Some(Position::default()));
        suspects.blame(&[(&a, at), (&b, at)], Harm::Crash, "both", 0);
        suspects.blame(&[(&Key::from("c"), at)], Harm::Crash, "once", 0);
        assert_eq!(suspects.describe_first(|_, _| true), None);
        suspects.clear(&a, at);
        suspects.blame(&[(&b, at)], Harm::Crash, "alone", 5);
        suspects.clear(&b, None);
        let why = r#"the row "b" can't be indexed: alone"#.to_owned();
        assert_eq!(
            suspects.describe_first(|_, _| true),
            Some(SearchFault::FailedRow { key: "b".to_owned(), why })
        );
        assert_eq!(suspects.get(&b, at).unwrap().retry_at_ms, 1_005);
        assert!(suspects.get(&a, at).is_none() && suspects.get(&b, None).is_none());
    }
}
