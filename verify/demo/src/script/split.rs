//! Splits a shard under the client's load. This comes after the hotspot, because the client counts its requests by initial shard.

use anyhow::{Context, Result};
use reqwest::Method;
use ruvector_cluster_protocol::control::ControlClient;
use ruvector_cluster_protocol::ids::ShardId;
use ruvector_cluster_protocol::wire::{Shard, SplitRequest};
use tokio::time::Instant;

use super::Demo;
use crate::map::Map;
use ruvector_cluster_witness::control::{get, write};

impl Demo<'_> {
    /// Splits the shard with the most digits.
    pub(super) async fn split_a_shard(&mut self) -> Result<()> {
        let map = Map::read(&self.control).await?;
        let count = map.digits().num_shards();
        let sizes = map.digits().shards().map(|shard| (self.digits_in(&map, shard.id), shard.id));
        let (digits, shard) = sizes.max().context("the cluster has no shards")?;
        self.progress.print(format!(
            "splitting shard {shard}, which has {digits} digits; each node divides its own copy"
        ));

        let started = Instant::now();
        self.client.expect_shards(count..=count + 1);
        let path = format!("/v1/shards/{shard}/split");
        write::<Shard>(&self.control, Method::POST, &path, &SplitRequest::default()).await?;
        let cut = async |control: &ControlClient| {
            let map = Map::read(control).await?;
            let into = map.digits().shards().nth(count as usize).map(|shard| shard.id);
            Ok(into.map(|into| (into, map)))
        };
        let (into, map) = self.wait("the shard to split", cut).await?;
        let (kept, moved) = (self.digits_in(&map, shard), self.digits_in(&map, into));
        self.progress.print_after(
            started,
            format!("shard {shard} has {kept} digits and the new shard {into} has {moved}"),
        );

        // A half's size is known once its primary has made the cut. No search can use the undivided shard after that.
        let reported = async |control: &ControlClient| {
            Ok(get::<Shard>(control, &format!("/v1/shards/{into}"))
                .await?
                .size_bytes
                .filter(|bytes| *bytes > 0))
        };
        self.wait("the new shard's primary to report it", reported).await?;
        self.wait_until_settled(6).await?;
        self.client.expect_shards(count + 1..=count + 1);
        Ok(())
    }

    fn digits_in(&self, map: &Map, shard: ShardId) -> usize {
        self.digits.iter().filter(|digit| map.digits().shard_of_key(&digit.id) == shard).count()
    }
}
