//! Keeps a client's list of control nodes. The module records their URLs, which node responded last, and which node is the
//! leader.
//!
//! Invariant: in the client's list, the configured addresses (*seeds*) come first and are never dropped. Next come the cluster's
//! members, as listed in responses. The client keeps only the most recently received set of members. Last come the control nodes
//! that the client has only discovered through gossip over UDP. Gossip is not authenticated, so those nodes are tried only if no
//! other node responds.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use http::{HeaderValue, Method};
use tokio::time::Instant;

use super::Call;
use crate::chance;
use crate::wire::ClusterView;

/// Maximum number of members in addition to the seeds.
const MAX_MEMBERS: usize = 32;

/// Maximum number of control nodes known only from gossip. A longer list is sampled at random, so that forged entries can't crowd
/// out the real ones permanently.
const MAX_FROM_GOSSIP: usize = 8;

/// Minimum interval between two requests for the member list, in milliseconds.
const MIN_REFRESH_MS: u64 = 1_000;

/// The control nodes of a client.
#[derive(Debug)]
pub(super) struct Endpoints {
    /// How many of the URLs are seeds.
    seeds: usize,
    /// Whether to rewrite all URLs to `https`. Members advertise `http` URLs even in a secure cluster.
    is_tls: bool,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    /// Base URLs of the seeds, then of members.
    urls: Vec<Arc<str>>,
    /// Base URLs known only from gossip. Their indices follow those of `urls`.
    from_gossip: Vec<Arc<str>>,
    /// Index of the control node that responded last.
    preferred: usize,
    leader: Option<Arc<str>>,
    /// When the member list was last requested.
    refreshed_at: Option<Instant>,
    is_refreshing: bool,
    /// Whether a control node has failed since the member list was fetched.
    may_be_outdated: bool,
    /// The member list from the last heartbeat response.
    header: Option<HeaderValue>,
}

impl Endpoints {
    /// Returns `None` if there are no seeds.
    pub(super) fn new(seeds: &[String]) -> Option<Self> {
        let urls: Vec<Arc<str>> = seeds.iter().map(|seed| base_url(seed)).collect();
        let last = urls.len().checked_sub(1)? as u64;
        // Start at a random seed, so that nodes that start together don't all contact the same control node.
        let preferred = usize::try_from(chance::in_range(0..=last)).unwrap_or(0);
        let seeds = urls.len();
        let state = State {
            urls,
            from_gossip: Vec::new(),
            preferred,
            leader: None,
            refreshed_at: None,
            is_refreshing: false,
            may_be_outdated: false,
            header: None,
        };
        Some(Self { seeds, is_tls: false, state: Mutex::new(state) })
    }

    /// Switches all URLs to `https`, for a TLS-only client.
    pub(super) fn over_tls(mut self) -> Self {
        self.is_tls = true;
        self.state().urls.iter_mut().for_each(|url| *url = self.normalized(url));
        self
    }

    fn normalized(&self, url: &str) -> Arc<str> {
        let url = base_url(url);
        url.strip_prefix("http://")
            .filter(|_| self.is_tls)
            .map_or(url.clone(), |rest| format!("https://{rest}").into())
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn url_of(&self, at: usize) -> String {
        self.state().at(at).to_string()
    }

    pub(super) fn count(&self) -> usize {
        self.state().count()
    }

    pub(super) fn preferred(&self) -> usize {
        self.state().preferred
    }

    pub(super) fn leader_url(&self) -> Option<String> {
        self.state().leader.as_deref().map(str::to_owned)
    }

    /// Returns the control nodes to try for `call`, in order.
    pub(super) fn round(&self, call: &Call) -> Round {
        let state = self.state();
        let leader = state.leader.as_ref().filter(|_| call.method != Method::GET);
        let leader = leader.and_then(|url| state.index_of(url));
        let first = call.first.or(leader).unwrap_or(state.preferred);
        Round::new(first % state.count(), state.urls.len(), state.count())
    }

    /// Records that the control node at index `by` responded.
    pub(super) fn note_response(&self, by: usize) {
        let mut state = self.state();
        state.preferred = by % state.count();
    }

    /// Records that the control node at index `by` failed. If it was the known leader, the leader becomes unknown.
    pub(super) fn note_failure(&self, by: usize) {
        let mut state = self.state();
        state.may_be_outdated = true;
        if state.leader.as_ref() == Some(state.at(by)) {
            state.leader = None;
        }
    }

    /// Replaces the control nodes known only from gossip. An empty list is ignored.
    pub(super) fn set_from_gossip(&self, urls: &[String]) {
        if urls.is_empty() {
            return;
        }
        let mut state = self.state();
        let preferred = state.at(state.preferred).clone();
        let mut from_gossip: Vec<Arc<str>> = Vec::new();
        for url in urls.iter().map(|url| self.normalized(url)) {
            if !state.urls.contains(&url) && !from_gossip.contains(&url) {
                from_gossip.push(url);
            }
        }
        while from_gossip.len() > MAX_FROM_GOSSIP {
            let last = from_gossip.len() as u64 - 1;
            from_gossip.swap_remove(usize::try_from(chance::in_range(0..=last)).unwrap_or(0));
        }
        if !from_gossip.contains(&preferred) && !state.urls.contains(&preferred) {
            // Keep the control node that responded last, even if gossip no longer lists it.
            from_gossip.push(preferred.clone());
        }
        state.from_gossip = from_gossip;
        state.preferred = state.index_of(&preferred).unwrap_or(0);
    }

    /// Records the leader that a control node reported. Returns its index, or `None` if the list of URLs is full.
    pub(super) fn set_leader(&self, url: &str) -> Option<usize> {
        let (url, mut state) = (self.normalized(url), self.state());
        let at = state.index_of(&url);
        let at = at.or_else(|| {
            (state.urls.len() < self.seeds + MAX_MEMBERS).then(|| {
                // The push shifts the indices of the gossip URLs by one.
                state.preferred += usize::from(state.preferred >= state.urls.len());
                state.urls.push(url.clone());
                state.urls.len() - 1
            })
        })?;
        state.leader = Some(url);
        Some(at)
    }

    /// Returns the seeds and the other members.
    pub(super) fn seeds_and_members(&self) -> (Vec<String>, Vec<String>) {
        let mut seeds: Vec<String> = self.state().urls.iter().map(ToString::to_string).collect();
        let members = seeds.split_off(self.seeds);
        (seeds, members)
    }

    /// Updates the members from the [`CONTROL_NODES`](super::CONTROL_NODES) header, if it has changed.
    pub(super) fn note_header(&self, value: &HeaderValue) {
        if self.state().header.replace(value.clone()).as_ref() != Some(value) {
            self.set_member_urls(value.to_str().unwrap_or_default().split(',').filter(|url| !url.is_empty()));
        }
    }

    /// Replaces the members.
    pub(super) fn set_member_urls<'a>(&self, urls: impl Iterator<Item = &'a str>) {
        let mut state = self.state();
        let leader = state.leader.clone();
        self.replace_members(&mut state, urls, leader);
    }

    fn replace_members<'a>(
        &self,
        state: &mut State,
        urls: impl Iterator<Item = &'a str>,
        leader: Option<Arc<str>>,
    ) {
        let preferred = state.at(state.preferred).clone();
        state.urls.truncate(self.seeds);
        for url in urls.map(|url| self.normalized(url)).take(MAX_MEMBERS) {
            if !state.urls.contains(&url) {
                state.urls.push(url);
            }
        }
        let State { urls, from_gossip, .. } = &mut *state;
        from_gossip.retain(|url| !urls.contains(url));
        state.leader = leader.filter(|url| state.urls.contains(url));
        let preferred = state.index_of(&preferred);
        state.preferred = preferred.or(state.leader_index()).unwrap_or(0);
    }

    /// Updates the members and the leader from a control node's view.
    pub(super) fn set_members(&self, view: &ClusterView) {
        let mut state = self.state();
        let leader = view.leader.as_ref().map(|leader| self.normalized(&leader.url));
        self.replace_members(
            &mut state,
            view.members.iter().map(|member| member.client_url.as_str()),
            leader,
        );
        // The view may be older than the last header, so apply the next header even if it is unchanged.
        state.header = None;
        state.may_be_outdated = false;
    }

    /// Whether the member list needs a refresh: after `every_ms`, or sooner if a control node has failed.
    pub(super) fn is_refresh_due(&self, every_ms: u64) -> bool {
        let state = self.state();
        let every_ms = if state.may_be_outdated { MIN_REFRESH_MS } else { every_ms };
        state.refreshed_at.is_none_or(|at| super::millis(at.elapsed()) >= every_ms)
    }

    /// Starts a refresh of the member list. Returns `None` if one is in flight or started very recently.
    pub(super) fn begin_refresh(&self) -> Option<Refreshing<'_>> {
        let mut state = self.state();
        let is_fresh = state.refreshed_at.is_some_and(|at| super::millis(at.elapsed()) < MIN_REFRESH_MS);
        if state.is_refreshing || is_fresh {
            return None;
        }
        state.is_refreshing = true;
        state.refreshed_at = Some(Instant::now());
        Some(Refreshing(self))
    }
}

impl State {
    fn count(&self) -> usize {
        self.urls.len() + self.from_gossip.len()
    }

    /// Returns the URL at `index`, modulo the number of URLs.
    fn at(&self, index: usize) -> &Arc<str> {
        let index = index % self.count();
        self.urls.get(index).unwrap_or_else(|| &self.from_gossip[index - self.urls.len()])
    }

    fn index_of(&self, url: &Arc<str>) -> Option<usize> {
        self.urls.iter().chain(&self.from_gossip).position(|other| other == url)
    }

    fn leader_index(&self) -> Option<usize> {
        self.index_of(self.leader.as_ref()?)
    }
}

/// Marks a refresh of the member list as in flight until it is dropped.
pub(super) struct Refreshing<'a>(&'a Endpoints);

impl Drop for Refreshing<'_> {
    fn drop(&mut self) {
        self.0.state().is_refreshing = false;
    }
}

/// One pass over all control nodes, with at most one redirect to the leader. Nodes known only from gossip come last.
#[derive(Debug)]
pub(super) struct Round {
    /// Index of the control node to begin with.
    first: usize,
    /// How many are seeds or members.
    members: usize,
    count: usize,
    /// How many were tried.
    tried: usize,
    redirect: Option<usize>,
    was_redirected: bool,
}

impl Round {
    fn new(first: usize, members: usize, count: usize) -> Self {
        Self { first, members, count, tried: 0, redirect: None, was_redirected: false }
    }

    pub(super) fn next(&mut self) -> Option<usize> {
        if let Some(leader) = self.redirect.take() {
            return Some(leader);
        }
        (self.tried < self.count).then(|| {
            self.tried += 1;
            self.index(self.tried - 1)
        })
    }

    fn index(&self, turn: usize) -> usize {
        if self.first < self.members {
            return if turn < self.members { (self.first + turn) % self.members } else { turn };
        }
        // The last response came from a node known only from gossip. Try it first, then the others in order.
        match turn {
            0 => self.first,
            _ if turn <= self.first => turn - 1,
            _ => turn,
        }
    }

    pub(super) fn redirect(&mut self, leader: usize) {
        if !std::mem::replace(&mut self.was_redirected, true) {
            self.redirect = Some(leader);
        }
    }
}

fn base_url(addr: &str) -> Arc<str> {
    let addr = addr.trim_end_matches('/');
    if addr.contains("://") { addr.into() } else { format!("http://{addr}").into() }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn endpoints() -> Endpoints {
        Endpoints::new(&["h:1".to_owned(), "http://h:2/".to_owned()]).unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn members_refresh_periodically_and_after_failure() {
        let endpoints = endpoints();
        assert!(endpoints.is_refresh_due(60_000));
        drop(endpoints.begin_refresh().unwrap());
        assert!(!endpoints.is_refresh_due(60_000) && endpoints.begin_refresh().is_none());
        endpoints.note_failure(1);
        assert!(!endpoints.is_refresh_due(60_000), "a refresh has just run");
        tokio::time::advance(Duration::from_secs(1)).await;
        assert!(endpoints.is_refresh_due(60_000));
        let refreshing = endpoints.begin_refresh().unwrap();
        tokio::time::advance(Duration::from_secs(5)).await;
        assert!(endpoints.begin_refresh().is_none(), "only one refresh is in flight");
        drop(refreshing);
        assert!(endpoints.begin_refresh().is_some());
    }

    #[tokio::test]
    async fn round_tries_each_node_and_redirects_once() {
        let endpoints = endpoints();
        assert_eq!(endpoints.set_leader("http://h:3"), Some(2));
        let mut round = endpoints.round(&Call::get("/v1/x").at(1));
        assert_eq!(round.next(), Some(1));
        round.redirect(2);
        assert_eq!((round.next(), round.next()), (Some(2), Some(2)));
        round.redirect(1);
        assert_eq!((round.next(), round.next()), (Some(0), None), "no second redirect");
    }

    fn order(endpoints: &Endpoints, call: &Call) -> Vec<String> {
        let mut round = endpoints.round(call);
        std::iter::from_fn(|| round.next()).map(|at| endpoints.url_of(at)).collect()
    }

    #[tokio::test]
    async fn gossip_nodes_are_tried_last() {
        let endpoints = endpoints();
        endpoints.set_from_gossip(&[
            "http://h:8".to_owned(),
            "http://h:1".to_owned(),
            "http://h:9".to_owned(),
        ]);
        let second = Call::get("/v1/x").at(1);
        assert_eq!(order(&endpoints, &second), ["http://h:2", "http://h:1", "http://h:8", "http://h:9"]);
        endpoints.set_leader("http://h:3");
        assert_eq!(
            order(&endpoints, &second),
            ["http://h:2", "http://h:3", "http://h:1", "http://h:8", "http://h:9"]
        );
        endpoints.note_response(4);
        let any = Call::get("/v1/x");
        let after = ["http://h:9", "http://h:1", "http://h:2", "http://h:3", "http://h:8"];
        assert_eq!(order(&endpoints, &any), after, "the last node that responded is tried first");
        endpoints.set_leader("http://h:4");
        assert_eq!(endpoints.url_of(endpoints.preferred()), "http://h:9");
        endpoints.set_from_gossip(&["http://h:7".to_owned()]);
        assert_eq!(endpoints.url_of(endpoints.preferred()), "http://h:9", "a responsive node is retained");
        assert_eq!(order(&endpoints, &any).len(), 6);
        endpoints.set_from_gossip(&[]);
        assert_eq!(order(&endpoints, &any).len(), 6, "an empty list changes nothing");
    }

    #[tokio::test]
    async fn gossip_urls_are_bounded() {
        let endpoints = endpoints();
        let urls: Vec<String> = (0..1_000).map(|port| format!("http://h:{}", 10_000 + port)).collect();
        endpoints.set_from_gossip(&urls);
        assert_eq!(endpoints.count(), 2 + MAX_FROM_GOSSIP);
    }

    #[tokio::test]
    async fn leader_urls_are_bounded() {
        let endpoints = endpoints();
        for port in 0..1_000 {
            endpoints.set_leader(&format!("http://h:{port}"));
        }
        assert_eq!(endpoints.count(), 2 + MAX_MEMBERS);
    }
}
