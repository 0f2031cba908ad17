//! Pages through a collection's points. The next page is in flight while the caller handles the current one.

use std::borrow::Cow;

use anyhow::{Context, bail};
use bytes::Bytes;
use http::StatusCode;
use serde::Deserialize;
use serde_json::json;
use serde_json::value::RawValue;
use tokio_util::task::AbortOnDropHandle;

use crate::files::client::{Client, RequestError};
use crate::files::point::{Location, Point};
use crate::files::vector_text;

/// With 384 dimensions, a page has 4 MB. The node also ends a page at 16 MiB of points.
const PAGE_POINTS: usize = 2_000;

/// Points in ascending order of their ids.
pub(super) struct Page {
    pub(super) points: Vec<Point>,
    /// The ids in the page's range whose points no copy has intact.
    pub(super) lost: Vec<String>,
    /// `None` in the last page.
    pub(super) next_cursor: Option<String>,
}

#[derive(Deserialize)]
struct PageJson<'a> {
    #[serde(borrow)]
    points: Vec<PointJson<'a>>,
    #[serde(default)]
    lost: Vec<String>,
    /// Required, although it may be null, so that no other response passes for the last page.
    #[serde(deserialize_with = "Option::deserialize")]
    next_cursor: Option<String>,
}

#[derive(Deserialize)]
struct PointJson<'a> {
    id: String,
    #[serde(borrow)]
    vector: Cow<'a, str>,
    metadata: Option<Box<RawValue>>,
}

pub(super) struct Scroll {
    client: Client,
    in_flight: Option<AbortOnDropHandle<Result<Bytes, RequestError>>>,
}

impl Scroll {
    /// Starts at `cursor`, or else at the first point.
    pub(super) fn start(client: Client, cursor: Option<&str>) -> Self {
        let mut scroll = Self { client, in_flight: None };
        scroll.request(cursor);
        scroll
    }

    fn request(&mut self, cursor: Option<&str>) {
        let body = json!({"limit": PAGE_POINTS, "encoding": "base64", "cursor": cursor}).to_string();
        let client = self.client.clone();
        let task = tokio::spawn(async move { client.post(&client.path("scroll"), body.into_bytes()).await });
        self.in_flight = Some(AbortOnDropHandle::new(task));
    }

    /// Returns `None` after the last page. The caller must stop at the first error.
    pub(super) async fn next_page(&mut self) -> anyhow::Result<Option<Page>> {
        let Some(response) = self.in_flight.take() else { return Ok(None) };
        let body = match response.await? {
            Err(RequestError::Rejected { status: StatusCode::UNPROCESSABLE_ENTITY, detail })
                if detail.starts_with("unknown field `encoding`") =>
            {
                bail!("a data node is too old for backups: upgrade it, or pass an upgraded one in --url")
            }
            body => body?,
        };
        let PageJson { points, lost, next_cursor } =
            serde_json::from_slice(&body).context("the response is not a page of points")?;
        if let Some(cursor) = &next_cursor {
            self.request(Some(cursor));
        }
        let decode = |(row, PointJson { id, vector, metadata })| {
            let vector = vector_text::parse_base64(&vector)
                .with_context(|| format!("the vector of {id:?} is not base64"))?;
            anyhow::Ok(Point::new(Location::Row(row), id, vector, metadata))
        };
        let points = (0..).zip(points).map(decode).collect::<Result<_, _>>()?;
        Ok(Some(Page { points, lost, next_cursor }))
    }
}
