//! Creates the demo's collection, and later rebuilds it into another under the client's load.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use reqwest::Method;
use ruvector_cluster_effort::quick_or_full;
use ruvector_cluster_protocol::control::ControlClient;
use ruvector_cluster_protocol::wire::{AliasChange, Collection, CollectionState};
use ruvector_cluster_witness::control::write;
use serde_json::json;
use tokio::time::Instant;

use super::{Demo, INITIAL_NODES};
use crate::data::ALIAS;
use crate::digits::DIMENSIONS;

const FIRST: &str = "digits-v1";
const SECOND: &str = "digits-v2";
/// Far more than the digits need, so that copies and load can be balanced finely. The hot node needs at least five
/// primaries, one for each node.
pub(super) const FIRST_SHARDS: u32 = quick_or_full(25, 64);
const SECOND_SHARDS: u32 = 5;

impl Demo<'_> {
    pub(super) async fn create_first_collection(&mut self) -> Result<()> {
        self.create(FIRST, FIRST_SHARDS).await?;
        self.point_alias(None, FIRST).await?;
        self.progress.print(format!("the client uses the alias {ALIAS}, which refers to {FIRST}"));
        self.wait_until_settled(u64::from(INITIAL_NODES)).await
    }

    /// Fills a second collection while the client writes to both, switches the alias, and purges the first.
    pub(super) async fn rebuild(&mut self) -> Result<()> {
        self.create(SECOND, SECOND_SHARDS).await?;
        self.client.write_to(&[FIRST, SECOND]);
        self.progress.print(format!("the client now writes to both {FIRST} and {SECOND}"));
        self.load_digits().await?;
        self.wait_until_rewritten().await?;

        let started = Instant::now();
        self.client.expect_shards(SECOND_SHARDS..=FIRST_SHARDS + 1);
        self.point_alias(Some(FIRST), SECOND).await?;
        self.progress.print_after(
            started,
            format!("switched the alias {ALIAS} to {SECOND}, and every primary knows it"),
        );
        self.client.write_to(&[ALIAS]);
        self.wait_until_rewritten().await?;
        self.client.expect_shards(SECOND_SHARDS..=SECOND_SHARDS);

        let started = Instant::now();
        let old = self.control.drop_collection(FIRST, Some(0), None).await?.record.id;
        let is_purged = async |control: &ControlClient| {
            Ok(control
                .collections()
                .await?
                .iter()
                .all(|collection| collection.record.id != old)
                .then_some(()))
        };
        self.wait("the purge", is_purged).await?;
        self.progress.print_after(started, format!("dropped and purged {FIRST}"));
        self.wait_until_settled(6).await
    }

    async fn create(&mut self, name: &str, shards: u32) -> Result<()> {
        let started = Instant::now();
        let request = json!({"name": name, "num_shards": shards, "config": {"dimensions": DIMENSIONS}});
        let created: Collection = write(&self.control, Method::POST, "/v1/collections", &request).await?;
        self.wait_for_collection(name).await?;
        let copies = created.record.replication_factor;
        self.progress.print_after(
            started,
            format!("created the collection {name}: {shards} shards with {copies} copies each"),
        );
        Ok(())
    }

    async fn point_alias(&mut self, from: Option<&str>, to: &str) -> Result<()> {
        self.control.change_aliases(&[AliasChange::new(ALIAS, from, Some(to))]).await?;
        for name in from.into_iter().chain([to]) {
            self.wait_for_collection(name).await?;
        }
        Ok(())
    }

    /// Waits until the collection is active, and its last change has settled.
    async fn wait_for_collection(&mut self, name: &str) -> Result<()> {
        let has_settled = async |control: &ControlClient| {
            let Collection { record, waiting_for, error, .. } = control.collection(name, 1_000).await?;
            ensure!(error.is_none(), "the data nodes cannot create {name}: {error:?}");
            let is_settled = waiting_for.is_some_and(|nodes| nodes.is_empty());
            Ok((is_settled && record.state == CollectionState::Active).then_some(()))
        };
        self.wait(&format!("{name} to settle"), has_settled).await
    }

    /// Waits until each of the client's keys has a write that began after this call.
    async fn wait_until_rewritten(&mut self) -> Result<()> {
        let ledger = self.ledger.clone();
        let before: BTreeMap<_, _> =
            ledger.all().into_iter().map(|(key, versions)| (key, versions.attempted)).collect();
        let is_rewritten = async |_: &ControlClient| {
            Ok(before
                .iter()
                .all(|(key, attempted)| ledger.versions(key).acknowledged > *attempted)
                .then_some(()))
        };
        self.wait("the client to write each of its keys again", is_rewritten).await
    }
}
