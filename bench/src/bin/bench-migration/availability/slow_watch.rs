//! Records which data nodes the leader names as slow, and which it sets aside.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Result;
use ruvector_cluster_protocol::ids::NodeId;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use crate::finding::Finding;
use crate::testbed::Testbed;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The time after which each node was first seen in a state.
pub(super) type FirstSeen = BTreeMap<NodeId, Duration>;

/// The leader's judgements during a period.
#[derive(Default)]
pub(super) struct Judged {
    pub(super) named: FirstSeen,
    pub(super) set_aside: FirstSeen,
    /// The number of polls that the control nodes answered. Without any, the absence of a judgement proves nothing.
    polls: usize,
}

impl Judged {
    /// Requires that no node was set aside. The leader may still name one.
    pub(super) fn none_set_aside(&self, event: &str) -> Finding {
        let (named, set_aside) = (describe(&self.named), describe(&self.set_aside));
        Finding::new(
            format!("{event}: slow nodes"),
            format!("named: {named}; set aside: {set_aside} ({} polls)", self.polls),
        )
        .require("none set aside", self.set_aside.is_empty() && self.polls > 0)
    }

    async fn poll(&mut self, testbed: &Testbed<'_>, began: Instant) -> Result<()> {
        let health: Value = testbed.cluster.get("/v1/health").await?;
        for (node, _) in &testbed.nodes {
            let slow = testbed.cluster.get::<Value>(&format!("/v1/nodes/{node}")).await?["slow"].take();
            // The reason may also mention the primaries that wait for the slow node.
            if slow.is_object() && mentions_as_slow(&health, node) {
                self.named.entry(node.clone()).or_insert_with(|| began.elapsed());
            }
            if slow["set_aside"] == true {
                self.set_aside.entry(node.clone()).or_insert_with(|| began.elapsed());
            }
        }
        self.polls += 1;
        Ok(())
    }
}

/// Polls the control nodes until `work` ends.
pub(super) async fn watch_during(testbed: &Testbed<'_>, work: impl Future<Output = ()>) -> Judged {
    let (mut judged, began) = (Judged::default(), Instant::now());
    let watch = async {
        loop {
            if let Err(error) = judged.poll(testbed, began).await {
                testbed.progress.print(format!("cannot poll for slow nodes: {error:#}"));
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        () = work => {}
        () = watch => {}
    }
    judged
}

/// Formats nodes and their times, as in `d4 after 21.3 s`.
pub(super) fn describe(nodes: &FirstSeen) -> String {
    let each: Vec<_> =
        nodes.iter().map(|(node, at)| format!("{node} after {:.1} s", at.as_secs_f64())).collect();
    if each.is_empty() { "none".to_owned() } else { each.join(", ") }
}

fn mentions_as_slow(health: &Value, node: &NodeId) -> bool {
    let mut reasons = health["reasons"].as_array().into_iter().flatten();
    reasons.any(|reason| {
        reason["code"] == "node_slow"
            && reason.to_string().split(|c: char| !c.is_alphanumeric()).any(|word| word == node.as_str())
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::finding::Verdict;

    #[test]
    fn only_the_reason_node_slow_names_a_node() {
        let health = json!({ "reasons": [
            { "code": "nodes_down", "detail": "d2 is down" },
            { "code": "node_slow", "detail": "d10 is slow" },
        ]});
        let named = ["d1", "d2", "d10"].map(|node| mentions_as_slow(&health, &NodeId::new(node).unwrap()));
        assert_eq!(named, [false, false, true]);
    }

    #[test]
    fn absence_of_a_judgement_needs_an_answered_poll() {
        let verdict = |judged: Judged| judged.none_set_aside("").verdict();
        let d1 = || FirstSeen::from([(NodeId::new("d1").unwrap(), Duration::ZERO)]);
        assert_eq!(verdict(Judged::default()), Some(Verdict::Missed));
        assert_eq!(verdict(Judged { polls: 1, named: d1(), ..Judged::default() }), Some(Verdict::Holds));
        assert_eq!(verdict(Judged { polls: 1, set_aside: d1(), ..Judged::default() }), Some(Verdict::Missed));
    }
}
