//! Serves the dashboard's files (src/ui), which are compiled into the binary. They hold no cluster data, so they are public.

use axum::extract::Path;
use axum::response::{IntoResponse, Redirect};
use http::header;

use crate::api::error::HttpError;
use crate::api::response::HandlerResult;

const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

macro_rules! files {
    ($($name:literal)+) => { &[$(($name, include_str!(concat!("../../ui/", $name)))),+] };
}

const FILES: &[(&str, &str)] = files! {
    "api.js" "cells.js" "collections.js" "control.js" "detail.js" "dom.js" "events.js" "follow.js" "format.js"
    "health.js" "icon.svg" "index.html" "load.js" "main.js" "model.js" "moving.js" "node-detail.js"
    "nodes.css" "nodes.js" "page.css" "parts.js" "resources.js" "shard-detail.js" "sign-in.js" "types.js"
    "watch.js"
};

/// `GET /` and `GET /ui`. The redirect is relative, since a proxy may have stripped a path prefix.
pub(crate) async fn redirect() -> Redirect {
    Redirect::temporary("ui/")
}

/// `GET /ui/` and `GET /ui/{id}`.
pub(crate) async fn file(name: Option<Path<String>>) -> HandlerResult {
    let name = name.as_deref().map_or("index.html", String::as_str);
    let (_, text) =
        FILES.iter().find(|file| file.0 == name).ok_or_else(|| HttpError::not_found("such file"))?;
    let content_type = match name.rsplit('.').next() {
        Some("js") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/html; charset=utf-8",
    };
    let headers = [
        (header::CONTENT_TYPE, content_type),
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
        // Keeps a browser from mixing files of two builds after an upgrade.
        (header::CACHE_CONTROL, "no-cache"),
    ];
    Ok((headers, *text).into_response())
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_dashboard_file_is_served() {
        for entry in std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/src/ui")).unwrap() {
            let name = entry.unwrap().file_name();
            assert!(super::FILES.iter().any(|file| name == file.0), "add {name:?} to FILES");
        }
    }
}
