//! Simulates security without TLS: each request carries the identity that TLS would establish, and control nodes authorize it as
//! usual.
//!
//! Data nodes present their certificate, and all other callers an admin token. If the cluster doesn't know a caller, as after a
//! restore, the caller joins or has its token created again. The chaos runs cover TLS handshakes and the data nodes' own
//! authorization.

use std::sync::{Arc, LazyLock};

use axum::Router;
use axum::body::Body;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use http::{Request, StatusCode};
use ruvector_cluster_security::{
    Authority, Digest, Identity, NodeKey, Proof, Role, SecurityDir, TokenRecord, now_ms,
};
use serde_json::json;
use tower::ServiceExt;

/// Generated once per process. No run depends on the values of the keys.
static KEYS: LazyLock<(Arc<SecurityDir>, NodeKey)> = LazyLock::new(|| {
    let token =
        |role: Role| TokenRecord { name: role.to_string(), role, sha256: hash_of(role), expires_ms: None };
    let authority = Authority::generate(now_ms()).expect("the system has random bytes");
    let dir = SecurityDir { authority, tokens: vec![token(Role::Admin), token(Role::Join)] };
    (Arc::new(dir), NodeKey::generate().expect("the system has random bytes"))
});

/// Returns the security directory that all secure runs share.
pub(crate) fn directory() -> Arc<SecurityDir> {
    KEYS.0.clone()
}

fn hash_of(role: Role) -> Digest {
    Digest::of(role.as_str().as_bytes())
}

fn token(role: Role) -> Proof {
    let mut proof = Proof::default();
    (proof.is_tls, proof.token) = (true, Some(hash_of(role)));
    proof
}

fn certificate(node: &str) -> Proof {
    static KEY: LazyLock<Option<Digest>> = LazyLock::new(|| NodeKey::sha256_of(KEYS.1.public_pem()));
    let mut proof = Proof::default();
    (proof.is_tls, proof.certificate, proof.key) = (true, Some(Ok(Identity::Node(node.to_owned()))), *KEY);
    proof
}

/// Passes a request from the process `sender` to a router. A control node without security ignores the attached identity.
pub(super) async fn answer(router: Router, request: Request<Bytes>, sender: &str) -> Option<Response> {
    let ask = |mut request: Request<Bytes>, proof: Proof| {
        request.extensions_mut().insert(proof);
        router.clone().oneshot(request.map(Body::from))
    };
    let is_node = request.uri().path().split('/').nth(3) == Some(sender);
    let proof = if is_node { certificate(sender) } else { token(Role::Admin) };
    let Ok(response) = ask(request.clone(), proof.clone()).await;
    if response.status() != StatusCode::UNAUTHORIZED {
        return Some(response);
    }
    let (path, body, by) = match is_node {
        true => (
            format!("nodes/{sender}/certificate"),
            json!({"public_key_pem": KEYS.1.public_pem()}),
            token(Role::Join),
        ),
        false => {
            let body = json!({"name": "admin", "role": Role::Admin, "sha256": hash_of(Role::Admin)});
            ("tokens".to_owned(), body, Proof::of_control("command-line"))
        }
    };
    let Ok(repaired) =
        ask(Request::post(format!("/v1/{path}")).body(body.to_string().into()).ok()?, by).await;
    if !repaired.status().is_success() && repaired.status() != StatusCode::CONFLICT {
        return Some(StatusCode::SERVICE_UNAVAILABLE.into_response());
    }
    ask(request, proof).await.ok()
}
