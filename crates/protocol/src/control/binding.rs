//! Binds a client to one cluster. A bound client accepts no response from the control nodes of another cluster.
//!
//! Addresses outlive clusters: containers and DHCP reuse addresses, and a control node that lost its disk may bootstrap a new
//! cluster at its old address. So each request carries the client's cluster id, and each response carries the control node's
//! cluster id. Each side compares the id that it receives with its own.
//!
//! A cluster that is restored from a backup has a new id. If the backup came from the client's cluster, directly or through
//! earlier restores, the restored cluster's responses name the client's cluster as a predecessor. The client then binds to the
//! new id.
//!
//! Caveat: some responses name no cluster, such as those of a proxy, or of a control node before bootstrap. The client passes
//! these on, unless it can tell that another server has taken over the address.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use http::{HeaderMap, HeaderName, StatusCode};

use super::attempt::CLUSTER_REVISION;
use crate::ids::NodeId;

/// The header with the sender's cluster id, in both requests and responses.
pub const CLUSTER_ID: HeaderName = HeaderName::from_static("x-cluster-id");

/// A response header of a restored cluster. Names the request's cluster if that is a predecessor, or else the backup's cluster.
pub const RESTORED_FROM: HeaderName = HeaderName::from_static("x-cluster-restored-from");

/// The request header with the id of the sending data node.
pub const NODE_ID: HeaderName = HeaderName::from_static("x-node-id");

/// The request header with which an operator's tool asks for the operators' class of work, also for its reads.
pub const OPERATOR: HeaderName = HeaderName::from_static("x-operator");

/// The client's cluster binding, and the URLs at which that cluster has responded.
#[derive(Debug, Default)]
pub(super) struct ClusterBinding(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    cluster: Option<Arc<str>>,
    /// The data node that the client is part of, if any.
    node: Option<NodeId>,
    /// Whether the client is an operator's tool.
    is_operator: bool,
    /// The base URLs whose responses have named the client's cluster, so at most one entry per endpoint.
    verified: BTreeSet<String>,
    /// The last response from another cluster.
    foreign_node: Option<Stranger>,
}

/// A response from a control node of another cluster.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{} is a control node of cluster {theirs}, and this client belongs to cluster {ours}: if {ours} lost its control nodes, restore \
     them from a backup (`ruvector-cluster snapshot restore`); to join {theirs}, start this node with an empty data directory, \
     which discards the shard copies that it holds for {ours}",
    ruvector_cluster_security::redact(.url)
)]
pub struct Stranger {
    /// Base URL of the control node that responded.
    pub url: String,
    /// The control node's cluster, or `unknown` if it named none.
    pub theirs: String,
    /// The client's cluster.
    pub ours: String,
}

impl ClusterBinding {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the client's cluster, if it is known.
    pub(super) fn cluster(&self) -> Option<Arc<str>> {
        self.state().cluster.clone()
    }

    /// Binds the client to `cluster`. Returns false if it is bound to another one.
    pub(super) fn bind(&self, cluster: &str) -> bool {
        let mut state = self.state();
        state.cluster.get_or_insert_with(|| cluster.into()).as_ref() == cluster
    }

    /// Binds the client to `cluster`, replacing any earlier binding.
    pub(super) fn rebind(&self, cluster: &str) {
        let mut state = self.state();
        if state.cluster.replace(cluster.into()).is_some_and(|before| *before != *cluster) {
            state.verified.clear();
        }
    }

    /// Adds the name of the data node to all further requests.
    pub(super) fn set_node_id(&self, node: &NodeId) {
        self.state().node = Some(node.clone());
    }

    pub(super) fn set_operator(&self) {
        self.state().is_operator = true;
    }

    /// Adds the headers that name the client's cluster and its data node.
    pub(super) fn add_headers(&self, mut request: http::request::Builder) -> http::request::Builder {
        let state = self.state();
        if let Some(cluster) = &state.cluster {
            request = request.header(CLUSTER_ID, cluster.as_ref());
        }
        if let Some(node) = &state.node {
            request = request.header(NODE_ID, node.as_str());
        }
        if state.is_operator {
            request = request.header(OPERATOR, "1");
        }
        request
    }

    /// Returns the last response from another cluster, unless the client's own cluster has responded since.
    pub(super) fn foreign_node(&self) -> Option<Stranger> {
        self.state().foreign_node.clone()
    }

    /// Checks which cluster a response came from, using its status and headers.
    ///
    /// # Errors
    /// [`Stranger`] if the response is from another cluster.
    pub(super) fn check(&self, url: &str, status: StatusCode, headers: &HeaderMap) -> Result<(), Stranger> {
        let text = |name: HeaderName| headers.get(name).and_then(|value| value.to_str().ok());
        match text(CLUSTER_ID) {
            Some(theirs) if self.follow_restore(theirs, text(RESTORED_FROM)) => Ok(()),
            Some(theirs) => self.verify(url, theirs),
            // The response is from a proxy or an overloaded control node. The client tries another node anyway.
            None if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS => Ok(()),
            // A control node that has sent the header once always sends it, so this is a different server.
            None if self.state().verified.contains(url) => self.verify(url, "unknown"),
            // A data node responds like this to the paths of a control node. Its 404 must not end the call.
            None if status == StatusCode::NOT_FOUND
                && !headers.contains_key(CLUSTER_REVISION)
                && self.cluster().is_some() =>
            {
                self.verify(url, "unknown")
            }
            None => Ok(()),
        }
    }

    /// Switches to `theirs` if it was restored from a backup of the client's cluster. Returns whether it was.
    fn follow_restore(&self, theirs: &str, restored_from: Option<&str>) -> bool {
        let mut state = self.state();
        let is_successor = restored_from.is_some() && state.cluster.as_deref() == restored_from;
        if is_successor {
            tracing::info!(from = restored_from, to = theirs, "the cluster was restored from a backup");
            state.cluster = Some(theirs.into());
            state.verified.clear();
            state.foreign_node = None;
        }
        is_successor
    }

    fn verify(&self, url: &str, theirs: &str) -> Result<(), Stranger> {
        let mut state = self.state();
        let ours = state.cluster.get_or_insert_with(|| theirs.into()).clone();
        if *ours == *theirs {
            state.verified.insert(url.to_owned());
            state.foreign_node = None;
            return Ok(());
        }
        let foreign_node =
            Stranger { url: url.to_owned(), theirs: theirs.to_owned(), ours: ours.as_ref().to_owned() };
        state.foreign_node = Some(foreign_node.clone());
        Err(foreign_node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn response_headers(cluster: Option<&'static str>) -> HeaderMap {
        let value = cluster.map(|id| (CLUSTER_ID, http::HeaderValue::from_static(id)));
        value.into_iter().collect()
    }

    #[test]
    fn client_binds_to_first_responding_cluster() {
        let own = ClusterBinding::default();
        own.check("http://a", StatusCode::OK, &response_headers(Some("c1"))).unwrap();
        assert_eq!(own.cluster().as_deref(), Some("c1"));
        let foreign_node = own.check("http://b", StatusCode::OK, &response_headers(Some("c2"))).unwrap_err();
        assert_eq!((foreign_node.theirs.as_str(), foreign_node.ours.as_str()), ("c2", "c1"));
        assert_eq!(own.foreign_node(), Some(foreign_node));
        assert!(own.bind("c1") && !own.bind("c2"));
    }

    #[test]
    fn rebind_replaces_earlier_binding() {
        let own = ClusterBinding::default();
        own.check("http://a", StatusCode::OK, &response_headers(Some("c2"))).unwrap();
        own.rebind("c1");
        own.check("http://a", StatusCode::OK, &response_headers(Some("c2"))).unwrap_err();
    }

    #[test]
    fn client_switches_only_to_restore_of_its_cluster() {
        let own = ClusterBinding::default();
        own.bind("c1");
        let restored = |id, from| {
            let mut headers = response_headers(Some(id));
            headers.insert(RESTORED_FROM, http::HeaderValue::from_static(from));
            headers
        };
        own.check("http://a", StatusCode::OK, &restored("c9", "c8")).unwrap_err();
        own.check("http://a", StatusCode::OK, &restored("c2", "c1")).unwrap();
        assert_eq!(own.cluster().as_deref(), Some("c2"));
        own.check("http://b", StatusCode::OK, &response_headers(Some("c1"))).unwrap_err();
        own.check("http://b", StatusCode::OK, &restored("c3", "c1")).unwrap_err();
        own.check("http://a", StatusCode::OK, &restored("c2", "c1")).unwrap();
    }

    #[test]
    fn reused_address_is_detected() {
        let own = ClusterBinding::default();
        own.bind("c1");
        own.check("http://a", StatusCode::OK, &response_headers(Some("c1"))).unwrap();
        own.check("http://a", StatusCode::OK, &response_headers(None)).unwrap_err();
        own.check("http://a", StatusCode::OK, &response_headers(Some("c2"))).unwrap_err();
        own.check("http://a", StatusCode::OK, &response_headers(None)).unwrap_err();
        own.check("http://a", StatusCode::OK, &response_headers(Some("c1"))).unwrap();
        assert_eq!(own.foreign_node(), None);
    }

    #[test]
    fn bound_client_rejects_the_404_of_another_kind_of_server() {
        let own = ClusterBinding::default();
        own.bind("c1");
        own.check("http://a", StatusCode::NOT_FOUND, &response_headers(None)).unwrap_err();
        own.check("http://a", StatusCode::NOT_FOUND, &response_headers(Some("c1"))).unwrap();
    }
}
