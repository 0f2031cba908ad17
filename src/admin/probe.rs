//! Chooses which control node an admin command contacts first, by probing the addresses that the operator gave.

use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use http::StatusCode;
use ruvector_cluster_protocol::causes::with_causes;
use ruvector_cluster_security::{Https, SendError, send};
use serde_json::Value;
use tokio::time::{Instant, timeout};

use super::failure::{Exit, Failure};

/// How long a command waits for a cluster that is starting or electing.
const READY_WITHIN: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(100);

/// What a command requires of the control node.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Needs {
    Leader,
    /// Any control node that responds. Prefers one that has a leader, and then the one with the highest revision.
    Survivor,
}

enum Found {
    Ready,
    /// The reason, and the node's revision.
    Unready(String, u64),
    Unreachable(String),
    Wrong(Failure),
}

/// Returns the index of a control node that meets the requirement.
pub(super) async fn find(addresses: &[String], tls: Option<&Https>, needs: Needs) -> Result<usize, Failure> {
    let http = reqwest::Client::builder().no_proxy().build().map_err(Failure::failed)?;
    let deadline = Instant::now() + READY_WITHIN;
    loop {
        let poll = async |at: usize| loop {
            match probe(&http, tls, &addresses[at]).await {
                Found::Unready(..) | Found::Unreachable(_)
                    if needs == Needs::Leader && Instant::now() < deadline => {}
                found => return (at, found),
            }
            tokio::time::sleep(PAUSE).await;
        };
        let mut probes: FuturesUnordered<_> = (0..addresses.len()).map(&poll).collect();
        let (mut survivor, mut exit, mut may_recover) = (None, Exit::Unreachable, false);
        let mut text = "no control node is available; nothing was done".to_owned();
        while let Some((at, found)) = probes.next().await {
            if let Found::Unready(_, revision) = found {
                survivor = survivor.max(Some((revision, at)));
            }
            may_recover |= matches!(found, Found::Unreachable(_));
            let why = match found {
                Found::Ready => return Ok(at),
                Found::Unready(why, _) | Found::Unreachable(why) => why,
                Found::Wrong(failure) => {
                    exit = if failure.exit == Exit::Denied { Exit::Denied } else { exit };
                    failure.to_string()
                }
            };
            let address = format!("{}: ", addresses[at]);
            text = format!("{text}\n{address}{}", why.trim_start_matches(&address));
        }
        match (survivor, needs) {
            (Some((_, at)), Needs::Survivor) => return Ok(at),
            (Some(_), Needs::Leader) => {
                return Err(Failure::new(exit, format!("{text}\n`status` works without a leader.")));
            }
            (None, _) if may_recover && Instant::now() < deadline => tokio::time::sleep(PAUSE).await,
            (None, _) => {
                return Err(Failure::new(
                    exit,
                    format!(
                        "{text}\nCheck the addresses in --url or --access. If the control nodes are down, start them.\n\
                     If they were replaced, pass the new addresses with --url, or edit `urls` in the access file.\n\
                     If their disks are lost, see `snapshot restore --help`."
                    ),
                ));
            }
        }
    }
}

async fn probe(http: &reqwest::Client, tls: Option<&Https>, address: &str) -> Found {
    let response = match send(tls, http.get(format!("http://{address}/readyz")).timeout(READY_WITHIN)).await {
        Ok(response) => response,
        Err(SendError::Untrusted(error)) => return Found::Wrong(error.into()),
        Err(error) => {
            return Found::Unreachable(
                with_causes(&error).rsplit(": ").next().unwrap_or_default().to_owned(),
            );
        }
    };
    let status = response.status();
    let revision =
        response.headers().get("x-cluster-revision").and_then(|value| value.to_str().ok()?.parse().ok());
    let body = timeout(READY_WITHIN, response.bytes()).await.ok().and_then(Result::ok).unwrap_or_default();
    if status == StatusCode::NOT_FOUND || body.starts_with(b"data node") {
        return Found::Wrong(Failure::failed(
            "not the client port of a control node; it may be a data node or a peer port",
        ));
    }
    if status.is_success() {
        return Found::Ready;
    }
    let problem: Value = serde_json::from_slice(&body).unwrap_or_default();
    Found::Unready(
        problem["detail"].as_str().map_or(status.to_string(), str::to_owned),
        revision.unwrap_or(0),
    )
}
