//! Counts the client requests of one collection. Recording a request allocates nothing: labels exist only during a scrape.

use std::fmt;
use std::time::Duration;

use http::StatusCode;
use prometheus_client::encoding::{EncodeMetric, MetricEncoder};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::metrics::{MetricType, TypedMetric};
use ruvector_cluster_protocol::metrics::Scrape;

/// What a client's request does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestKind {
    /// Gets, counts or scrolls rows.
    Read,
    /// Searches or queries an index.
    Search,
    /// Writes, updates or deletes rows.
    Write,
}

/// The label of each [`RequestKind`], in order.
const OPERATIONS: [&str; 3] = ["read", "search", "write"];

/// Why a request did not succeed.
#[derive(Clone, Copy)]
enum Cause {
    Cancelled,
    Client,
    Overloaded,
    Server,
}

/// The label of each [`Cause`], in order.
const CAUSES: [&str; 4] = ["cancelled", "client", "overloaded", "server"];

impl Cause {
    fn of(status: Option<StatusCode>) -> Option<Self> {
        match status.map(|status| status.as_u16()) {
            None => Some(Self::Cancelled),
            // A read of an absent row has succeeded.
            Some(..400 | 404) => None,
            Some(429) => Some(Self::Overloaded),
            Some(500..) => Some(Self::Server),
            Some(_) => Some(Self::Client),
        }
    }
}

/// The requests of one kind.
struct Requests {
    seconds: Histogram,
    errors: [Counter; CAUSES.len()],
}

impl Default for Requests {
    fn default() -> Self {
        // From 1 ms to 16 s, which is beyond a request's deadline.
        Self { seconds: Histogram::new(exponential_buckets(0.001, 2.0, 15)), errors: Default::default() }
    }
}

/// The metrics of one collection's requests.
#[derive(Default)]
pub(crate) struct Traffic {
    by_kind: [Requests; OPERATIONS.len()],
    pub(crate) received_bytes: Counter,
    pub(crate) sent_bytes: Counter,
    pub(super) slow_searches: Counter,
}

impl Traffic {
    /// Records a request. It has no `status` if its client left before the response.
    pub(crate) fn record(&self, kind: RequestKind, took: Duration, status: Option<StatusCode>) {
        let requests = &self.by_kind[kind as usize];
        requests.seconds.observe(took.as_secs_f64());
        if let Some(cause) = Cause::of(status) {
            requests.errors[cause as usize].inc();
        }
    }

    /// Adds the series of each collection, under its label.
    pub(crate) fn add_all(scrape: &mut Scrape, all: &[(String, &Self)]) {
        let (mut seconds, mut errors) = (Vec::new(), Vec::new());
        for (name, traffic) in all {
            for (operation, requests) in OPERATIONS.into_iter().zip(&traffic.by_kind) {
                let labels = vec![("collection", name.clone()), ("operation", operation.to_owned())];
                for (cause, count) in CAUSES.into_iter().zip(&requests.errors) {
                    errors
                        .push(([labels.clone(), vec![("cause", cause.to_owned())]].concat(), count.clone()));
                }
                seconds.push((labels, requests.seconds.clone()));
            }
        }
        let help = "Time from a client's request to its response";
        scrape.add("node_collection_request_duration_seconds", help, Series(seconds));
        scrape.add("node_collection_errors", "Clients' requests that did not succeed", Series(errors));
        let each = |counter: fn(&Self) -> &Counter| {
            let labelled =
                all.iter().map(|(name, one)| (vec![("collection", name.clone())], counter(one).clone()));
            Series(labelled.collect())
        };
        scrape.add(
            "node_collection_received_bytes",
            "Size of request bodies",
            each(|one| &one.received_bytes),
        );
        scrape.add("node_collection_sent_bytes", "Size of response bodies", each(|one| &one.sent_bytes));
        let help = "Searches that exceeded the threshold of the slow search log";
        scrape.add("node_collection_slow_searches", help, each(|one| &one.slow_searches));
    }
}

type Labels = Vec<(&'static str, String)>;

/// A family of metrics that exist already. The library's `Family` can only create its own.
#[derive(Debug)]
struct Series<M>(Vec<(Labels, M)>);

impl<M: EncodeMetric + TypedMetric> EncodeMetric for Series<M> {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|(labels, metric)| metric.encode(encoder.encode_family(labels)?))
    }

    fn metric_type(&self) -> MetricType {
        M::TYPE
    }

    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_counted_by_cause_in_a_fixed_number_of_series() {
        let (traffic, mut scrape) = (Traffic::default(), Scrape::new("data", None));
        traffic.record(RequestKind::Write, Duration::ZERO, None);
        for status in [200, 204, 404, 400, 422, 429, 502, 503, 504] {
            traffic.record(RequestKind::Write, Duration::ZERO, StatusCode::from_u16(status).ok());
        }
        Traffic::add_all(&mut scrape, &[("docs".to_owned(), &traffic)]);
        let text = scrape.text();
        for (cause, count) in [("cancelled", 1), ("client", 2), ("overloaded", 1), ("server", 3)] {
            let line = format!(
                "errors_total{{collection=\"docs\",operation=\"write\",cause=\"{cause}\"}} {count}\n"
            );
            assert!(text.contains(&line), "{line}{text}");
        }
        assert_eq!(text.matches("collection=\"docs\"").count(), 69, "metrics.md has this number");
    }
}
