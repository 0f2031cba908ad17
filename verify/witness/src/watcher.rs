//! Follows `GET /v1/watch`, switching between control nodes, and records the events.

use std::borrow::Cow;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use ruvector_cluster_check::history::{Change, WatchItem, WatchRecord};
use ruvector_cluster_protocol::ids::Revision;
use ruvector_cluster_protocol::watch::{Event, EventReader};
use serde_json::Value;

use crate::api::{Body, Transport};
use crate::hash_of;
use crate::rng::SharedRng;

/// The watcher drops a connection that has been idle for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(4);

/// Translates an older build's wording of a text into this build's, and returns any other text unchanged.
pub type Reword = fn(&str) -> Cow<'_, str>;

/// One watcher.
pub struct Watcher<T> {
    addrs: Arc<Mutex<Vec<String>>>,
    transport: T,
    rng: SharedRng,
    /// The events so far. They can be read while the watcher runs.
    pub record: Arc<Mutex<WatchRecord>>,
    revision: Option<u64>,
    /// Set this if the control nodes run different builds. Each build displays a migration's reason and error in its own words.
    pub reword: Reword,
}

impl<T: Transport> Watcher<T> {
    /// Creates a watcher with the number `stream`.
    #[must_use]
    pub fn new(addrs: Arc<Mutex<Vec<String>>>, transport: T, rng: SharedRng, stream: u32) -> Self {
        let record = WatchRecord { stream, generation: 0, items: Vec::new() };
        Self {
            addrs,
            transport,
            rng,
            record: Arc::new(Mutex::new(record)),
            revision: None,
            reword: |text| text.into(),
        }
    }

    /// Watches forever.
    pub async fn run(mut self) {
        loop {
            let addr = {
                let addrs = self.addrs.lock().unwrap_or_else(PoisonError::into_inner);
                self.rng.pick(&addrs).cloned().unwrap_or_default()
            };
            // Drop healthy connections too, to exercise resumption.
            let lifetime = Duration::from_millis(self.rng.between(500, 10_000));
            drop(tokio::time::timeout(lifetime, self.follow(&addr)).await);
            self.rng.wait_ms(1, 200).await;
        }
    }

    fn push(&self, item: WatchItem) {
        self.record.lock().unwrap_or_else(PoisonError::into_inner).items.push(item);
    }

    async fn follow(&mut self, addr: &str) -> Option<()> {
        let query = self.revision.map_or_else(String::new, |from| format!("?from={from}"));
        let request = http::Request::get(format!("http://{addr}/v1/watch{query}"));
        let request = request.header("accept", "text/event-stream").body(Bytes::new()).ok()?;
        let response = tokio::time::timeout(IDLE_TIMEOUT, self.transport.send(request)).await.ok()?.ok()?;
        match response.status().as_u16() {
            200 => {}
            410 => {
                self.revision = None;
                self.push(WatchItem::Compacted);
                return None;
            }
            _ => return None,
        }
        if let Some(from) = self.revision {
            self.push(WatchItem::From(Revision(from)));
        }
        self.read(response.into_body()).await
    }

    async fn read(&mut self, mut body: Body) -> Option<()> {
        let mut reader = EventReader::default();
        loop {
            let chunk = tokio::time::timeout(IDLE_TIMEOUT, body.next()).await.ok()??.ok()?;
            for event in reader.push(&chunk).ok()? {
                self.on_event(&event)?;
            }
        }
    }

    fn on_event(&mut self, event: &Event) -> Option<()> {
        let body: Value = serde_json::from_str(&event.data).ok()?;
        let revision = body["revision"].as_u64()?;
        match event.name.as_str() {
            "snapshot" => {
                let generation = body["generation"].as_u64()?;
                self.record.lock().unwrap_or_else(PoisonError::into_inner).generation = generation;
                self.push(WatchItem::Snapshot(Revision(revision)));
            }
            "change" => {
                let digests = body["changes"].as_array()?.iter();
                let digests = digests.map(|change| digest(change.clone(), self.reword)).collect();
                self.push(WatchItem::Change(Change { revision: Revision(revision), digests }));
            }
            "bookmark" => self.push(WatchItem::Bookmark(Revision(revision))),
            _ => return Some(()),
        }
        self.revision = Some(revision);
        Some(())
    }
}

fn digest(mut change: Value, reword: Reword) -> u64 {
    for field in ["reason", "error"] {
        if change["type"] == "migration"
            && let Some(Value::String(text)) = change.get_mut(field)
        {
            *text = reword(text).into_owned();
        }
    }
    hash_of(&[change.to_string().as_bytes()])
}

#[test]
fn digests_agree_only_for_two_wordings_of_the_same_text() {
    let digest_of = |reason: &str| {
        let change = serde_json::json!({"type": "migration", "reason": reason, "error": null});
        digest(change, |text| text.replace("is being emptied", "is draining").into())
    };
    assert_eq!(digest_of("d1 is being emptied"), digest_of("d1 is draining"));
    assert_ne!(digest_of("d1 is being emptied"), digest_of("d2 is draining"));
}
