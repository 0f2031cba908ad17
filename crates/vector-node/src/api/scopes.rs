//! Sends each search of a batch only to the shards of its own partition.

use std::collections::BTreeMap;

use futures::future::try_join_all;
use ruvector_cluster_data_node::node::SearchOptions;
use ruvector_cluster_server::http::ApiError;

use super::Service;
use super::shards::{Hits, Shards};
use crate::query::Search;

/// Bounds the calls that one batch has in flight.
const PARTITIONS_AT_A_TIME: usize = 8;

/// The searches of a request, grouped by their partitions.
pub(super) struct Scopes(Vec<Scope>);

/// The searches in one partition, or in the whole collection.
struct Scope {
    service: Service,
    /// Their indexes in the request.
    positions: Vec<usize>,
}

impl Scopes {
    /// `partitions` has an entry for each search.
    pub(super) fn new(service: &Service, partitions: &[Option<String>]) -> Result<Self, ApiError> {
        let mut groups: BTreeMap<Option<&str>, Vec<usize>> = BTreeMap::new();
        for (at, partition) in partitions.iter().enumerate() {
            groups.entry(partition.as_deref()).or_default().push(at);
        }
        // Even an empty batch asks the shards, because they confirm the collection's name.
        if groups.is_empty() {
            groups.insert(None, Vec::new());
        }
        let mut scopes = Vec::new();
        for (partition, positions) in groups {
            let service = service.in_partition(partition).map_err(|error| match positions.first() {
                Some(at) if partitions.len() > 1 => error.at_item("searches", *at),
                Some(_) | None => error,
            })?;
            scopes.push(Scope { service, positions });
        }
        Ok(Self(scopes))
    }

    /// Returns the service that all searches use, if there is one.
    pub(super) fn common_service(&self) -> Option<&Service> {
        if let [only] = &self.0[..] { Some(&only.service) } else { None }
    }

    /// Returns the hits of each search, in the order of the request.
    pub(super) async fn search(
        &self,
        all: &[Search],
        options: &SearchOptions,
    ) -> Result<Vec<Hits>, ApiError> {
        let mut by_position = BTreeMap::new();
        for scopes in self.0.chunks(PARTITIONS_AT_A_TIME) {
            let calls: Vec<_> = scopes.iter().map(|scope| scope.search(all, options)).collect();
            let results = try_join_all(calls).await?;
            for (scope, hits) in scopes.iter().zip(results) {
                by_position.extend(scope.positions.iter().copied().zip(hits));
            }
        }
        Ok(by_position.into_values().collect())
    }
}

impl Scope {
    async fn search(&self, all: &[Search], options: &SearchOptions) -> Result<Vec<Hits>, ApiError> {
        let searches: Vec<Search> = self.positions.iter().map(|at| all[*at].clone()).collect();
        let shards = Shards { options: options.clone(), ..self.service.primaries() };
        shards.search(searches).await
    }
}
