//! The cluster that a client belongs to. The client accepts no answer from the control nodes of another cluster.
//!
//! Addresses outlive clusters: containers and DHCP reuse them, and a control node that lost its disk founds a new cluster at the old
//! address. So each request names the client's cluster, and each answer the cluster of the control node. Control nodes of older
//! builds do neither. The client asks them for their cluster before it sends anything else, and again after they failed.
//!
//! A restored cluster has a new id, and names the cluster that it was restored from. Clients of that one switch to it.
//!
//! Invariant: a client without TLS that is bound to a cluster sends only `GET /v1/cluster` to a URL that has not proved to belong to
//! that cluster.
//! Caveat: if the address of a control node of an older build passes to another cluster between two requests, and none fails, the
//! client does not notice.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use http::{HeaderMap, HeaderName, StatusCode};

use crate::ids::NodeId;

/// In requests the client's cluster, in answers the control node's.
pub const CLUSTER_ID: HeaderName = HeaderName::from_static("x-cluster-id");

/// In answers of a restored cluster: the cluster that the backup was made of.
pub const RESTORED_FROM: HeaderName = HeaderName::from_static("x-cluster-restored-from");

/// In requests the data node that sends them.
pub const NODE_ID: HeaderName = HeaderName::from_static("x-node-id");

/// The client's cluster, and the URLs that have proved to belong to it.
#[derive(Debug, Default)]
pub(super) struct Allegiance(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    cluster: Option<Arc<str>>,
    /// The data node that the client is part of, if any.
    node: Option<NodeId>,
    /// By base URL; at most one for each endpoint.
    proofs: BTreeMap<String, Proof>,
    /// The last answer from another cluster.
    stranger: Option<Stranger>,
}

/// How a control node proves its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Proof {
    /// Each of its answers names the cluster.
    EachAnswer,
    /// Only its answer to `GET /v1/cluster` does, as in older builds.
    ClusterView,
}

/// An answer that is not from the client's cluster.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{url} is a control node of cluster {theirs}, and this client belongs to cluster {ours}: if {ours} lost its control nodes, restore \
     them from a backup (`ruvector-cluster snapshot restore`); to join {theirs}, start with an empty data directory, which gives up the \
     copies of {ours}"
)]
pub struct Stranger {
    /// Base URL of the control node that answered.
    pub url: String,
    /// Its cluster; `unknown` if it names none.
    pub theirs: String,
    /// The client's cluster.
    pub ours: String,
}

impl Allegiance {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The client's cluster, once it is known.
    pub(super) fn cluster(&self) -> Option<Arc<str>> {
        self.state().cluster.clone()
    }

    /// Binds the client to `cluster`. Returns false if it is bound to another one.
    pub(super) fn bind(&self, cluster: &str) -> bool {
        let mut state = self.state();
        state.cluster.get_or_insert_with(|| cluster.into()).as_ref() == cluster
    }

    /// Binds the client to `cluster`, also if it has met another one.
    #[cfg(feature = "data-node")]
    pub(super) fn rebind(&self, cluster: &str) {
        let mut state = self.state();
        if state.cluster.replace(cluster.into()).is_some_and(|before| *before != *cluster) {
            state.proofs.clear();
        }
    }

    /// Adds the name of the data node to all further requests.
    pub(super) fn introduce(&self, node: &NodeId) {
        self.state().node = Some(node.clone());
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
        request
    }

    /// The last answer from another cluster, if none came from the client's own since.
    pub(super) fn stranger(&self) -> Option<Stranger> {
        self.state().stranger.clone()
    }

    /// Whether the control node at `url` has to prove its cluster first.
    pub(super) fn is_unverified(&self, url: &str) -> bool {
        let state = self.state();
        state.cluster.is_some() && !state.proofs.contains_key(url)
    }

    /// Drops the proof of `url` after a failure, since another server may answer there next.
    pub(super) fn drop_proof(&self, url: &str) {
        self.state().proofs.remove(url);
    }

    /// The same after a timeout, but only for control nodes of older builds. Others may just be slow, and prove themselves with
    /// each answer.
    pub(super) fn drop_proof_of_older_build(&self, url: &str) {
        self.state().proofs.retain(|other, proof| other != url || *proof == Proof::EachAnswer);
    }

    /// Checks the cluster of an answer, by its status and headers.
    ///
    /// # Errors
    /// [`Stranger`] if the answer is from another cluster.
    pub(super) fn check(&self, url: &str, status: StatusCode, headers: &HeaderMap) -> Result<(), Stranger> {
        let text = |name: HeaderName| headers.get(name).and_then(|value| value.to_str().ok());
        match text(CLUSTER_ID) {
            Some(theirs) if self.follow_restore(theirs, text(RESTORED_FROM)) => Ok(()),
            Some(theirs) => self.verify(url, theirs, Proof::EachAnswer),
            // From a proxy, or from an overloaded control node. The client tries another one anyway.
            None if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS => Ok(()),
            // A control node that has named its cluster before always does: this is another server.
            None if self.state().proofs.get(url) == Some(&Proof::EachAnswer) => {
                self.verify(url, "unknown", Proof::EachAnswer)
            }
            None => Ok(()),
        }
    }

    /// Switches to a cluster that was restored from a backup of the client's. Returns whether `theirs` is one.
    fn follow_restore(&self, theirs: &str, restored_from: Option<&str>) -> bool {
        let mut state = self.state();
        let is_successor = restored_from.is_some() && state.cluster.as_deref() == restored_from;
        if is_successor {
            tracing::info!(from = restored_from, to = theirs, "the cluster was restored from a backup");
            state.cluster = Some(theirs.into());
            state.proofs.clear();
            state.stranger = None;
        }
        is_successor
    }

    /// Checks the cluster id that the control node at `url` gave to `GET /v1/cluster`.
    ///
    /// # Errors
    /// [`Stranger`] if it is another cluster's.
    pub(super) fn check_cluster_id(&self, url: &str, theirs: &str) -> Result<(), Stranger> {
        if self.state().proofs.contains_key(url) {
            return Ok(());
        }
        self.verify(url, theirs, Proof::ClusterView)
    }

    fn verify(&self, url: &str, theirs: &str, proof: Proof) -> Result<(), Stranger> {
        let mut state = self.state();
        let ours = state.cluster.get_or_insert_with(|| theirs.into()).clone();
        if *ours == *theirs {
            state.proofs.insert(url.to_owned(), proof);
            state.stranger = None;
            return Ok(());
        }
        state.proofs.remove(url);
        let stranger =
            Stranger { url: url.to_owned(), theirs: theirs.to_owned(), ours: ours.as_ref().to_owned() };
        state.stranger = Some(stranger.clone());
        Err(stranger)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(cluster: Option<&'static str>) -> HeaderMap {
        let value = cluster.map(|id| (CLUSTER_ID, http::HeaderValue::from_static(id)));
        value.into_iter().collect()
    }

    #[test]
    fn the_first_cluster_that_answers_is_the_clients_and_no_other_counts() {
        let own = Allegiance::default();
        assert!(!own.is_unverified("http://a"), "any will do");
        own.check("http://a", StatusCode::OK, &answer(Some("c1"))).unwrap();
        assert_eq!(own.cluster().as_deref(), Some("c1"));
        assert!(!own.is_unverified("http://a") && own.is_unverified("http://b"));
        let stranger = own.check("http://b", StatusCode::OK, &answer(Some("c2"))).unwrap_err();
        assert_eq!((stranger.theirs.as_str(), stranger.ours.as_str()), ("c2", "c1"));
        assert_eq!(own.stranger(), Some(stranger));
        assert!(own.bind("c1") && !own.bind("c2"));
    }

    #[cfg(feature = "data-node")]
    #[test]
    fn the_cluster_of_the_copies_wins_over_one_that_the_client_met_before() {
        let own = Allegiance::default();
        own.check("http://a", StatusCode::OK, &answer(Some("c2"))).unwrap();
        own.rebind("c1");
        assert!(own.is_unverified("http://a"));
        own.check("http://a", StatusCode::OK, &answer(Some("c2"))).unwrap_err();
    }

    #[test]
    fn clients_go_over_to_a_cluster_restored_from_theirs_and_to_no_other() {
        let own = Allegiance::default();
        own.bind("c1");
        let restored = |id, from| {
            let mut headers = answer(Some(id));
            headers.insert(RESTORED_FROM, http::HeaderValue::from_static(from));
            headers
        };
        own.check("http://a", StatusCode::OK, &restored("c9", "c8")).unwrap_err();
        own.check("http://a", StatusCode::OK, &restored("c2", "c1")).unwrap();
        assert_eq!(own.cluster().as_deref(), Some("c2"));
        own.check("http://b", StatusCode::OK, &answer(Some("c1"))).unwrap_err();
        own.check("http://b", StatusCode::OK, &restored("c3", "c1")).unwrap_err();
        own.check("http://a", StatusCode::OK, &restored("c2", "c1")).unwrap();
    }

    #[test]
    fn an_address_that_was_taken_over_is_noticed() {
        let own = Allegiance::default();
        own.bind("c1");
        own.check("http://a", StatusCode::OK, &answer(Some("c1"))).unwrap();
        own.check("http://a", StatusCode::OK, &answer(None)).unwrap_err();
        assert!(own.is_unverified("http://a"), "it is asked before anything else is sent to it");
        own.check_cluster_id("http://a", "c2").unwrap_err();
        assert!(own.is_unverified("http://a"));
    }

    #[test]
    fn an_older_control_node_proves_its_cluster_when_asked_until_it_fails() {
        let own = Allegiance::default();
        own.bind("c1");
        assert!(own.is_unverified("http://a"));
        own.check_cluster_id("http://a", "c1").unwrap();
        own.check("http://a", StatusCode::OK, &answer(None)).unwrap();
        assert!(!own.is_unverified("http://a"));
        own.drop_proof_of_older_build("http://a");
        assert!(own.is_unverified("http://a"));
        own.check("http://a", StatusCode::OK, &answer(Some("c1"))).unwrap();
        own.drop_proof_of_older_build("http://a");
        assert!(!own.is_unverified("http://a"), "it is slow, and each of its answers is checked");
        own.drop_proof("http://a");
        assert!(own.is_unverified("http://a"));
    }
}
