//! The clients' writes. The history gets one record for each, however many attempts it had.
//!
//! A plain client sends one request. If its node gives the write up with 504, that node's later writes must fence it. A client
//! with a [`Writer`] retries at random nodes, and its own later writes must fence the one that it gives up. Nodes of 0.1.17 fence
//! nothing. Beside them, a writer still sends identities, but no write is retried or expected to be fenced.

use std::sync::atomic::Ordering;
use std::time::Duration;

use ruvector_cluster_check::history::{DELETED, Event};
use ruvector_cluster_protocol::ids::Epoch;
use ruvector_cluster_witness::HistoryRecorder;
use ruvector_cluster_witness::ledger::WriteResult;
use ruvector_cluster_witness::vectors::{Failure, write_act};
use ruvector_cluster_witness::writer::Writer;
use serde_json::json;
use tokio::time::Instant;

use super::{Operation, PAUSE_MS, Points, Request, vector_of};
use crate::dialect::DataClient;

/// A write gets between one and this many attempts, so that some writes are given up.
const MAX_ATTEMPTS: u64 = 6;
/// No attempt starts later than this after its write began. One attempt may take 15 s, and a round waits for its clients.
const RETRY_FOR: Duration = Duration::from_secs(5);

/// The epoch of the acknowledgement, or the failure.
type Written = Result<Option<Epoch>, Failure>;

impl Points {
    pub(super) async fn write_once(&self, request: Request<'_>) -> Result<Option<Epoch>, String> {
        let value = self.next_value(request.operation);
        let call = self.recorder.event();
        let written = self.attempt(&self.client, request, value).await;
        // Without a response, the node may not even have seen the write.
        let has_seen =
            written.as_ref().err().is_none_or(|failure| failure.problem["code"] == "outcome_unknown");
        let gateway = self.nodes.addrs.iter().position(|addr| addr == request.addr);
        let writer = if has_seen { gateway.map(|gateway| gateway as u64) } else { None };
        self.record_write(request, call, writer, value, written)
    }

    pub(super) async fn write_with_retries(
        &self,
        request: Request<'_>,
        writer: &mut Writer,
    ) -> Result<Option<Epoch>, String> {
        let value = self.next_value(request.operation);
        let mut attempts_left = if self.nodes.is_fenced { self.rng.between(1, MAX_ATTEMPTS) } else { 1 };
        let retry_until = Instant::now() + RETRY_FOR;
        let call = self.recorder.event();
        writer.begin();
        let written = loop {
            let addr = self.rng.pick(&self.nodes.for_writers).map_or(request.addr, String::as_str);
            let client = self.client.for_attempt(writer.next_attempt());
            let mut failure = match self.attempt(&client, Request { addr, ..request }, value).await {
                Ok(epoch) => break Ok(epoch),
                Err(failure) => failure,
            };
            failure.outcome = writer.note_failure(&failure);
            attempts_left -= 1;
            if attempts_left == 0 || writer.is_fenced() || Instant::now() > retry_until {
                break Err(failure);
            }
            self.rng.wait_ms(0, PAUSE_MS).await;
        };
        self.record_write(request, call, Some(writer.id()), value, written)
    }

    /// Returns a value that no other write has, or `None` for a delete.
    fn next_value(&self, operation: Operation) -> Option<u32> {
        (operation != Operation::Delete).then(|| self.value.fetch_add(1, Ordering::Relaxed) + 1)
    }

    async fn attempt(&self, client: &DataClient, request: Request<'_>, value: Option<u32>) -> Written {
        let id = &self.keys[request.key].0;
        match value {
            Some(value) => {
                client.write(request.addr, &[json!({ "id": id, "vector": vector_of(value) })]).await
            }
            None => client.delete(request.addr, id).await,
        }
    }

    fn record_write(
        &self,
        request: Request<'_>,
        call: Event,
        writer: Option<u64>,
        value: Option<u32>,
        written: Written,
    ) -> Result<Option<Epoch>, String> {
        let value = value.map_or_else(|| DELETED.to_owned(), |value| value.to_string());
        let outcome = written.as_ref().map_or_else(|failure| failure.outcome, |_| WriteResult::Acknowledged);
        let writer = if self.nodes.is_fenced { writer } else { None };
        self.record(request, call, writer, write_act(value, outcome, None));
        written.map_err(|failure| failure.reason)
    }
}
