//! The control nodes that a client knows: their URLs, the one that answered last, and the leader.
//!
//! Invariant: the configured seeds come first and are never dropped. The members that control nodes name come next; each new list of
//! members replaces the last one. Control nodes that only gossip names come last, and are tried when no other answers, since
//! gossip is not authenticated.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use http::Method;
use tokio::time::Instant;

use super::Call;
use crate::chance;
use crate::wire::ClusterView;

/// Members that are kept beside the seeds.
const MAX_MEMBERS: usize = 32;

/// Control nodes that only gossip names. Of a longer list some are drawn at random, so that forged ones can't keep the others out
/// for ever.
const MAX_FROM_GOSSIP: usize = 8;

/// The shortest interval between two requests for the list of members, in milliseconds.
const MIN_REFRESH_MS: u64 = 1_000;

/// The control nodes of a client.
#[derive(Debug)]
pub(super) struct Endpoints {
    /// How many of the URLs are seeds.
    seeds: usize,
    /// All URLs get the scheme `https`. Members name themselves with `http` in secure clusters too.
    is_tls: bool,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    /// Base URLs of the seeds, then of members.
    urls: Vec<Arc<str>>,
    /// Base URLs that only gossip names. Their indices follow those of `urls`.
    from_gossip: Vec<Arc<str>>,
    /// Index of the control node that answered last.
    preferred: usize,
    leader: Option<Arc<str>>,
    /// When the list of members was last asked for.
    refreshed_at: Option<Instant>,
    is_refreshing: bool,
    /// A control node failed since the list of members was read.
    may_be_outdated: bool,
}

impl Endpoints {
    /// None without a seed.
    pub(super) fn new(seeds: &[String]) -> Option<Self> {
        let urls: Vec<Arc<str>> = seeds.iter().map(|seed| base_url(seed)).collect();
        let last = urls.len().checked_sub(1)? as u64;
        // Nodes that start together should not all ask the same control node.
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
        };
        Some(Self { seeds, is_tls: false, state: Mutex::new(state) })
    }

    /// The same for a client that speaks TLS alone.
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

    /// The control nodes to try for `call`, in order.
    pub(super) fn round(&self, call: &Call) -> Round {
        let state = self.state();
        let leader = state.leader.as_ref().filter(|_| call.method != Method::GET);
        let leader = leader.and_then(|url| state.index_of(url));
        let first = call.first.or(leader).unwrap_or(state.preferred);
        Round::new(first % state.count(), state.urls.len(), state.count())
    }

    /// Notes that the control node `by` answered.
    pub(super) fn note_answer(&self, by: usize) {
        let mut state = self.state();
        state.preferred = by % state.count();
    }

    /// Notes that the control node `by` failed. It no longer counts as the leader.
    pub(super) fn note_failure(&self, by: usize) {
        let mut state = self.state();
        state.may_be_outdated = true;
        if state.leader.as_ref() == Some(state.at(by)) {
            state.leader = None;
        }
    }

    /// Replaces the control nodes that only gossip names. An empty list changes nothing.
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
            // The control node that answers is kept, whether gossip still names it or not.
            from_gossip.push(preferred.clone());
        }
        state.from_gossip = from_gossip;
        state.preferred = state.index_of(&preferred).unwrap_or(0);
    }

    /// Takes in the leader that a control node names. Returns its index; `None` if there is no room for another URL.
    pub(super) fn set_leader(&self, url: &str) -> Option<usize> {
        let (url, mut state) = (self.normalized(url), self.state());
        let at = state.index_of(&url);
        let at = at.or_else(|| {
            (state.urls.len() < self.seeds + MAX_MEMBERS).then(|| {
                // The indices of those from gossip rise by one.
                state.preferred += usize::from(state.preferred >= state.urls.len());
                state.urls.push(url.clone());
                state.urls.len() - 1
            })
        })?;
        state.leader = Some(url);
        Some(at)
    }

    /// Takes in the members and the leader that a control node names.
    pub(super) fn set_members(&self, view: &ClusterView) {
        let mut state = self.state();
        let preferred = state.at(state.preferred).clone();
        state.urls.truncate(self.seeds);
        let leader = view.leader.as_ref().map(|leader| self.normalized(&leader.url));
        let members = view.members.iter().map(|member| self.normalized(&member.client_url)).take(MAX_MEMBERS);
        for url in members {
            if !state.urls.contains(&url) {
                state.urls.push(url);
            }
        }
        let State { urls, from_gossip, .. } = &mut *state;
        from_gossip.retain(|url| !urls.contains(url));
        state.leader = leader.filter(|url| state.urls.contains(url));
        let preferred = state.index_of(&preferred);
        state.preferred = preferred.or(state.leader_index()).unwrap_or(0);
        state.may_be_outdated = false;
    }

    /// Whether the list of members is to be read again: after `every_ms`, or sooner if a control node failed since.
    pub(super) fn is_refresh_due(&self, every_ms: u64) -> bool {
        let state = self.state();
        let every_ms = if state.may_be_outdated { MIN_REFRESH_MS } else { every_ms };
        state.refreshed_at.is_none_or(|at| super::millis(at.elapsed()) >= every_ms)
    }

    /// Begins to read the list of members. `None` while another call reads it, or just did.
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

    /// The URL of an index, which wraps around.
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

/// A read of the list of members that is under way; it ends when this is dropped.
pub(super) struct Refreshing<'a>(&'a Endpoints);

impl Drop for Refreshing<'_> {
    fn drop(&mut self) {
        self.0.state().is_refreshing = false;
    }
}

/// One pass over all control nodes, with at most one detour to the leader that an answer names. Those from gossip come last.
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
        // The last answer came from one that only gossip names: it is tried first, and the others in their order.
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
    async fn members_are_read_at_first_then_at_intervals_and_sooner_after_a_failure() {
        let endpoints = endpoints();
        assert!(endpoints.is_refresh_due(60_000));
        drop(endpoints.begin_refresh().unwrap());
        assert!(!endpoints.is_refresh_due(60_000) && endpoints.begin_refresh().is_none());
        endpoints.note_failure(1);
        assert!(!endpoints.is_refresh_due(60_000), "it was just asked");
        tokio::time::advance(Duration::from_secs(1)).await;
        assert!(endpoints.is_refresh_due(60_000));
        let refreshing = endpoints.begin_refresh().unwrap();
        tokio::time::advance(Duration::from_secs(5)).await;
        assert!(endpoints.begin_refresh().is_none(), "one call reads at a time");
        drop(refreshing);
        assert!(endpoints.begin_refresh().is_some());
    }

    #[tokio::test]
    async fn a_round_tries_each_control_node_once_and_makes_one_detour() {
        let endpoints = endpoints();
        assert_eq!(endpoints.set_leader("http://h:3"), Some(2));
        let mut round = endpoints.round(&Call::get("/v1/x").at(1));
        assert_eq!(round.next(), Some(1));
        round.redirect(2);
        assert_eq!((round.next(), round.next()), (Some(2), Some(2)));
        round.redirect(1);
        assert_eq!((round.next(), round.next()), (Some(0), None), "no second detour");
    }

    fn order(endpoints: &Endpoints, call: &Call) -> Vec<String> {
        let mut round = endpoints.round(call);
        std::iter::from_fn(|| round.next()).map(|at| endpoints.url_of(at)).collect()
    }

    #[tokio::test]
    async fn control_nodes_from_gossip_are_tried_when_no_other_answered() {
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
        endpoints.note_answer(4);
        let any = Call::get("/v1/x");
        let after = ["http://h:9", "http://h:1", "http://h:2", "http://h:3", "http://h:8"];
        assert_eq!(order(&endpoints, &any), after, "one that answered is asked first");
        endpoints.set_leader("http://h:4");
        assert_eq!(endpoints.url_of(endpoints.preferred()), "http://h:9");
        endpoints.set_from_gossip(&["http://h:7".to_owned()]);
        assert_eq!(endpoints.url_of(endpoints.preferred()), "http://h:9", "it answers");
        assert_eq!(order(&endpoints, &any).len(), 6);
        endpoints.set_from_gossip(&[]);
        assert_eq!(order(&endpoints, &any).len(), 6, "an empty list changes nothing");
    }

    #[tokio::test]
    async fn gossip_does_not_grow_the_list_for_ever() {
        let endpoints = endpoints();
        let urls: Vec<String> = (0..1_000).map(|port| format!("http://h:{}", 10_000 + port)).collect();
        endpoints.set_from_gossip(&urls);
        assert_eq!(endpoints.count(), 2 + MAX_FROM_GOSSIP);
    }

    #[tokio::test]
    async fn named_leaders_do_not_grow_the_list_for_ever() {
        let endpoints = endpoints();
        for port in 0..1_000 {
            endpoints.set_leader(&format!("http://h:{port}"));
        }
        assert_eq!(endpoints.count(), 2 + MAX_MEMBERS);
    }
}
