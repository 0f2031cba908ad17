//! Rejects writes from web pages of other origins (see [`ruvector_cluster_protocol::origin`]).

use std::sync::Arc;

use axum::body::Body;
use axum::extract::State;
use axum::middleware::Next;
use axum::response::Response;
use http::Request;
use ruvector_cluster_protocol::origin::{self, AllowedOrigins, ForeignPage};

use super::app::App;
use super::error::LaterError;
use super::observe::request_id;

/// Rejects a cross-origin write before its body is read or it is forwarded.
pub(super) async fn refuse_foreign(
    State((app, allowed)): State<(Arc<App>, Arc<AllowedOrigins>)>,
    request: Request<Body>,
    next: Next,
) -> Response {
    let checked = origin::check(request.method(), request.headers(), &allowed, |host| is_told(&app, host));
    match checked {
        Ok(()) => next.run(request).await,
        Err(page) => LaterError::foreign_page(&detail(&page)).response(&request_id(request.headers())),
    }
}

/// Returns whether a control node of this cluster advertises this host.
fn is_told(app: &App, host: &str) -> bool {
    let members = app.node.members().into_iter().map(|member| member.info);
    let mut urls = members.chain([app.node.info()]).flat_map(|info| [info.client_url, info.peer_url]);
    urls.any(|url| origin::host_of(&url).as_deref() == Some(host))
}

fn detail(page: &ForeignPage) -> String {
    match &page.origin {
        Some(origin) => {
            format!("{page}; if that page may, start the control nodes with --allow-origin {origin}")
        }
        None => format!("{page}; if that page may, serve it from an origin that --allow-origin can name"),
    }
}
