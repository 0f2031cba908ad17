//! Rejects requests from web pages of other origins (see [`ruvector_cluster_protocol::origin`]).

use http::request::Parts;
use ruvector_cluster_protocol::origin::{self, AllowedOrigins, ForeignPage};

use crate::api::app::App;
use crate::api::error::{ErrorCode, HttpError};

/// Rejects a foreign page's request before its body is read or it is forwarded.
pub(super) fn check(app: &App, parts: &Parts, allowed: &AllowedOrigins) -> Result<(), HttpError> {
    let is_own_host = |host: &str| is_advertised(app, host);
    origin::check(&parts.method, &parts.headers, allowed, is_own_host)
        .and_then(|()| origin::check_host(parts, app.audience(), allowed, is_own_host))
        .map_err(|page| HttpError::new(ErrorCode::CrossOrigin, detail(&page)))
}

/// Returns whether a control node of this cluster advertises this host.
fn is_advertised(app: &App, host: &str) -> bool {
    let members = app.node.members().into_iter().map(|member| member.info);
    let mut urls = members.chain([app.node.info()]).flat_map(|info| [info.client_url, info.peer_url]);
    urls.any(|url| origin::host_of(&url).as_deref() == Some(host))
}

fn detail(page: &ForeignPage) -> String {
    match &page.origin {
        Some(origin) => {
            format!("{page}; to allow that page, start the control nodes with --allow-origin {origin}")
        }
        None => format!("{page}; to allow that page, serve it from an origin that --allow-origin can name"),
    }
}
