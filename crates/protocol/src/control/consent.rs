//! Asks the control nodes whom they serve without authentication. A data node serves the same callers.

use std::time::Duration;

use futures::future::join_all;
use ruvector_cluster_security::Audience;

use super::attempt::Attempt;
use super::{Call, ControlClient};
use crate::resolve::addresses_of;
use crate::wire::ClusterView;

/// The timeout for one control node. The read is stale, so it needs neither a leader nor a quorum.
const TIMEOUT: Duration = Duration::from_secs(1);

/// What the control nodes that responded have said.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Consent {
    /// The widest of their audiences.
    pub audience: Audience,
    /// Whether every member has responded.
    pub is_complete: bool,
}

/// Asks all seeds and known members once, but no node that only gossip has named. Returns `None` if none responds.
pub async fn ask_for_consent(control: &ControlClient) -> Option<Consent> {
    let (seeds, members) = control.inner.endpoints.seeds_and_members();
    let asked = seeds.iter().chain(&members).map(async |url| Some((url, view_at(control, url).await?)));
    let views: Vec<_> = join_all(asked).await.into_iter().flatten().collect();
    let audiences = join_all(views.iter().map(|(url, view)| audience_of(url, view))).await;
    // Members advertise `http` even in a secure cluster.
    let has_responded = |member: &str| views.iter().any(|(url, _)| address(url) == address(member));
    let mut members = views.iter().flat_map(|(_, view)| &view.members);
    let is_complete = members.all(|member| has_responded(&member.client_url));
    Some(Consent { audience: audiences.into_iter().max()?, is_complete })
}

fn address(url: &str) -> &str {
    url.split_once("://").map_or(url, |(_, address)| address)
}

async fn view_at(control: &ControlClient, url: &str) -> Option<ClusterView> {
    let call = Call::get("/v1/cluster").query("consistency", "stale");
    match tokio::time::timeout(TIMEOUT, control.exchange(&call, url)).await {
        Ok(Ok(Attempt::Answer(raw))) => serde_json::from_slice(&raw.body).ok(),
        Ok(_) | Err(_) => None,
    }
}

async fn audience_of(url: &str, view: &ClusterView) -> Audience {
    if let Some(audience) = view.audience {
        return audience;
    }
    // 0.1.17 names no audience. Beyond loopback, it serves anyone.
    let urls = view.members.iter().map(|member| member.client_url.as_str()).chain([url]);
    if addresses_of(urls).await.into_iter().all(|address| Audience::of(address) == Audience::Loopback) {
        Audience::Loopback
    } else {
        Audience::Anyone
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use async_trait::async_trait;
    use bytes::Bytes;
    use futures::StreamExt;
    use serde_json::json;

    use super::*;
    use crate::control::{Body, ControlOptions, Exchange, ExchangeError};

    /// Control nodes in memory, with each one's address and audience. `down` doesn't respond, and `old` is of 0.1.17.
    struct Members(&'static [(&'static str, &'static str)]);

    #[async_trait]
    impl Exchange for Members {
        async fn exchange(
            &self,
            request: http::Request<Bytes>,
        ) -> Result<http::Response<Body>, ExchangeError> {
            let asked = request.uri().authority().unwrap().as_str();
            let member = |(addr, _): &(&str, &str)| json!({"id": "n", "raft_id": 1, "role": "voter", "client_url": format!("http://{addr}"), "peer_url": ""});
            let mut view = json!({
                "cluster_id": "c", "generation": 1, "version": "", "term": 1, "revision": 1, "num_shards": 1,
                "replication_factor": 1, "lease_ms": 1, "members": self.0.iter().map(member).collect::<Vec<_>>(),
            });
            match self.0.iter().find(|(addr, _)| *addr == asked).unwrap().1 {
                "down" => return Err(ExchangeError("refused".to_owned())),
                "old" => {}
                audience => view["audience"] = audience.into(),
            }
            Ok(http::Response::new(futures::stream::iter([Ok(view.to_string().into())]).boxed()))
        }
    }

    async fn consent(members: &'static [(&'static str, &'static str)]) -> Option<(Audience, bool)> {
        let options = ControlOptions::new(members.iter().map(|(addr, _)| (*addr).to_owned()).collect());
        let control = ControlClient::over(options, Arc::new(Members(members))).unwrap();
        ask_for_consent(&control).await.map(|consent| (consent.audience, consent.is_complete))
    }

    #[tokio::test]
    async fn widest_audience_counts() {
        let both = consent(&[("127.0.0.1:1", "loopback"), ("127.0.0.1:2", "anyone")]).await;
        assert_eq!(both, Some((Audience::Anyone, true)));
        let one = consent(&[("10.0.0.1:1", "loopback"), ("10.0.0.2:1", "down")]).await;
        assert_eq!(one, Some((Audience::Loopback, false)));
        assert_eq!(consent(&[("10.0.0.1:1", "down")]).await, None);
    }

    #[tokio::test]
    async fn released_control_node_consents_only_beyond_loopback() {
        assert_eq!(consent(&[("10.0.0.1:1", "old")]).await, Some((Audience::Anyone, true)));
        assert_eq!(consent(&[("127.0.0.1:1", "old")]).await, Some((Audience::Loopback, true)));
    }
}
