//! Runs `vector-node export`, which pages through `POST /v1/scroll`.
//!
//! Vectors and metadata are copied as the text that the node sent. They are never parsed, so no digit or key order changes.

use std::path::PathBuf;

use anyhow::{Context, bail};
use http::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::client::{Client, Connection, RequestError};
use super::input::Format;
use super::output::Output;
use super::progress::Progress;
use super::{UsageError, until_signal};

/// With 384 dimensions, a page of this many points is about half of the node's limit of 16 MiB.
const PAGE_POINTS: usize = 2_000;

#[derive(clap::Args)]
pub(crate) struct Options {
    /// The file to write, or - for stdout. A file whose name ends in .gz is gzipped.
    file: PathBuf,
    /// Export only the points whose metadata match this filter, such as '{"tenant": "a"}'.
    #[arg(long, value_name = "JSON", value_parser = parse_filter)]
    filter: Option<Box<RawValue>>,
    #[command(flatten)]
    connection: Connection,
}

/// Checks only that the filter is a JSON object. The node checks its operators.
fn parse_filter(text: &str) -> Result<Box<RawValue>, String> {
    let expected = r#"expected a JSON object in shell quotes, such as '{"tenant": "a"}'"#;
    let filter: Box<RawValue> = serde_json::from_str(text).map_err(|error| format!("{error}: {expected}"))?;
    if filter.get().starts_with('{') { Ok(filter) } else { Err(expected.to_owned()) }
}

#[derive(Serialize)]
struct ScrollRequest<'a> {
    limit: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    filter: Option<&'a RawValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cursor: Option<String>,
}

#[derive(Deserialize)]
struct Page<'a> {
    #[serde(borrow)]
    points: Vec<Line<'a>>,
    next_cursor: Option<String>,
}

/// A point, both in a page and in the file.
#[derive(Serialize, Deserialize)]
struct Line<'a> {
    id: String,
    #[serde(borrow)]
    vector: &'a RawValue,
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    metadata: Option<&'a RawValue>,
}

pub(super) async fn run(options: Options) -> anyhow::Result<()> {
    let name = if options.file.as_os_str() == "-" { "stdout".into() } else { options.file.to_string_lossy() };
    if Format::of_name(&options.file).is_some() {
        bail!(UsageError(format!(
            "cannot export to {name}: an export is JSON Lines, so use a name that ends in .jsonl"
        )));
    }
    let client = Client::new(&options.connection)?;
    let failed = || format!("cannot export to {name}");
    let mut output = Output::create(&options.file).with_context(failed)?;
    let mut progress = Progress::start("exported");
    let copied =
        until_signal(copy_points(&client, options.filter.as_deref(), &mut output, &mut progress)).await;
    copied.with_context(failed)?;
    output.commit().with_context(failed)?;
    progress.finish();
    Ok(())
}

async fn copy_points(
    client: &Client,
    filter: Option<&RawValue>,
    output: &mut Output,
    progress: &mut Progress,
) -> anyhow::Result<()> {
    let mut request = ScrollRequest { limit: PAGE_POINTS, filter, cursor: None };
    loop {
        let body = match client.post("/v1/scroll", serde_json::to_vec(&request)?).await {
            Err(RequestError::Rejected { status: StatusCode::UNPROCESSABLE_ENTITY, detail })
                if filter.is_some() && request.cursor.is_none() =>
            {
                bail!(UsageError(format!("--filter: {detail}")))
            }
            response => response?,
        };
        let page: Page<'_> = serde_json::from_slice(&body).context(
            "the response is not a page of points (check that --url is the address of a data node)",
        )?;
        let mut lines = Vec::with_capacity(body.len());
        for point in &page.points {
            serde_json::to_writer(&mut lines, point)?;
            lines.push(b'\n');
        }
        output.append(&lines)?;
        progress.advance(page.points.len(), None);
        request.cursor = page.next_cursor;
        if request.cursor.is_none() {
            return Ok(());
        }
    }
}

#[cfg(test)]
mod tests {
    use axum::routing::post;
    use axum::{Json, Router};
    use serde_json::{Value, json};

    use super::*;
    use crate::files::client::tests::client_of;

    #[tokio::test]
    async fn all_pages_are_copied_as_exact_text() {
        let scroll = async |Json(request): Json<Value>| {
            assert_eq!(request["filter"], json!({"a": 1}));
            match request["cursor"].as_str() {
                None => {
                    r#"{"points":[{"id":"a","vector":[7.038531e-26],"metadata":null}],"next_cursor":"1"}"#
                }
                Some("1") => r#"{"points":[],"next_cursor":"2"}"#,
                Some(_) => {
                    r#"{"points":[{"id":"b","vector":[-0.0],"metadata":{"z":1.50,"a":1}}],"next_cursor":null}"#
                }
            }
        };
        let client = client_of(Router::new().route("/v1/scroll", post(scroll)), 0).await;
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("points.jsonl");
        let (mut output, mut progress) = (Output::create(&path).unwrap(), Progress::start("exported"));
        let filter = parse_filter(r#" {"a": 1}"#).unwrap();
        copy_points(&client, Some(&filter), &mut output, &mut progress).await.unwrap();
        output.commit().unwrap();
        let lines = [
            r#"{"id":"a","vector":[7.038531e-26]}"#,
            r#"{"id":"b","vector":[-0.0],"metadata":{"z":1.50,"a":1}}"#,
        ];
        assert_eq!(std::fs::read_to_string(path).unwrap(), lines.join("\n") + "\n");
        assert_eq!(progress.total(), "exported 2 points");
    }

    #[test]
    fn filter_must_be_a_json_object() {
        for text in ["{tenant: a}", "null", "[]", ""] {
            assert!(parse_filter(text).unwrap_err().contains("expected a JSON object"), "{text}");
        }
    }
}
