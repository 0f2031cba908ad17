//! Groups points into the bodies of `POST /v1/vectors`, and finds the place in the imported file that a data node's error refers
//! to.

use std::collections::BTreeSet;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ruvector_cluster_server::http::KeyName;
use ruvector_cluster_server::json::JsonText;
use ruvector_cluster_server::refusal::Refusal;
use serde::{Deserialize, Serialize};

use super::made_up_ids::MadeUp;
use super::point::{BadRow, Location, Point};

/// A tenth of a node's limit, so that a request finishes well within the node's deadline of 10 s.
pub(super) const MAX_POINTS: usize = 1_000;
/// A batch ends with the point that takes its body to this size. 1,000 vectors of 768 dimensions fit as base64.
const FULL_BYTES: usize = 4 << 20;
/// The same for the texts of its rows, which may have large columns that are skipped.
const FULL_TEXT_BYTES: usize = 16 << 20;

/// How a request represents vectors.
#[derive(Clone, Copy)]
pub(super) enum Encoding {
    /// Arrays of numbers, which all nodes accept.
    Array,
    /// Base64 of little-endian `f32`, which is smaller and faster to parse.
    Base64,
}

#[derive(Serialize)]
#[serde(untagged)]
enum EncodedVector<'a> {
    Array(&'a [f32]),
    Base64(String),
}

#[derive(Serialize)]
struct EncodedPoint<'a> {
    id: &'a str,
    vector: EncodedVector<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    metadata: Option<JsonText<&'a str>>,
}

/// Returns a batch's `body` with only the points that have one of `ids`, and the number of the other points. Returns `None` if there
/// are no others.
pub(super) fn body_with_only(body: &[u8], ids: &[String]) -> Option<(Vec<u8>, usize)> {
    #[derive(Serialize, Deserialize)]
    struct Body {
        points: Vec<JsonText>,
    }
    #[derive(Deserialize)]
    struct Named {
        id: String,
    }
    let ids: BTreeSet<&String> = ids.iter().collect();
    let Body { mut points } = serde_json::from_slice(body).ok()?;
    let count = points.len();
    points.retain(|point| serde_json::from_str(point.get()).is_ok_and(|Named { id }| ids.contains(&id)));
    let dropped = count - points.len();
    if dropped == 0 {
        return None;
    }
    Some((serde_json::to_vec(&Body { points }).ok()?, dropped))
}

/// The points of one request.
#[derive(Default)]
pub(super) struct Batch {
    /// Each point as JSON.
    points: Vec<Vec<u8>>,
    bytes: usize,
    /// The text of each point's row.
    texts: Vec<Vec<u8>>,
    text_bytes: usize,
    /// In the order of the request.
    pub(super) locations: Vec<Location>,
    ids: Vec<String>,
    /// In the order of the request. `Some` for a point that must not replace another.
    pub(super) made_up: Vec<Option<MadeUp>>,
}

impl Batch {
    /// Adds points until the batch is full or the points end. After an error, the batch has the points before it.
    pub(super) fn fill(
        &mut self,
        points: &mut impl Iterator<Item = anyhow::Result<Point>>,
        encoding: Encoding,
    ) -> anyhow::Result<()> {
        while !self.is_full() {
            let Some(point) = points.next() else { break };
            self.push(point?, encoding)?;
        }
        Ok(())
    }

    pub(super) fn is_full(&self) -> bool {
        self.locations.len() >= MAX_POINTS || self.bytes >= FULL_BYTES || self.text_bytes >= FULL_TEXT_BYTES
    }

    fn push(&mut self, point: Point, encoding: Encoding) -> anyhow::Result<()> {
        let vector = match encoding {
            Encoding::Array => EncodedVector::Array(&point.vector),
            Encoding::Base64 => {
                let bytes: Vec<[u8; 4]> = point.vector.iter().copied().map(f32::to_le_bytes).collect();
                EncodedVector::Base64(STANDARD.encode(bytes.as_flattened()))
            }
        };
        let encoded =
            EncodedPoint { id: &point.id, vector, metadata: point.metadata.as_ref().map(JsonText::borrowed) };
        let json = serde_json::to_vec(&encoded)?;
        self.made_up.push(point.has_made_up_id.then(|| MadeUp::of(&point)).transpose()?);
        self.bytes += json.len();
        self.points.push(json);
        self.text_bytes += point.text.len();
        self.texts.push(point.text);
        self.locations.push(point.location);
        self.ids.push(point.id);
        Ok(())
    }

    pub(super) fn body(&self) -> Vec<u8> {
        [b"{\"points\":[", &self.points.join(&b',')[..], b"]}"].concat()
    }

    pub(super) fn shares_id_with(&self, other: &Self) -> bool {
        let own: BTreeSet<&String> = self.ids.iter().collect();
        other.ids.iter().any(|id| own.contains(id))
    }

    /// Removes the point that a node has refused. Returns the error as that of a [`BadRow`], or `None` if no single point is the cause.
    pub(super) fn remove_refused(&mut self, refusal: Refusal) -> Option<anyhow::Error> {
        let index = refusal.refused_index.filter(|index| *index < self.points.len())?;
        self.points.remove(index);
        self.made_up.remove(index);
        let row = BadRow { location: self.locations.remove(index), text: self.texts.remove(index) };
        let refused = RefusedPoint { id: self.ids.remove(index), cause: refusal.cause };
        Some(anyhow::Error::new(refused).context(row))
    }
}

/// Why a node has refused a point.
#[derive(Debug, thiserror::Error)]
#[error("{}: {cause}", KeyName("id").in_parentheses(.id))]
pub(super) struct RefusedPoint {
    id: String,
    cause: Box<str>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::bad_rows::describe;
    use crate::files::json_lines;

    fn first_batch(lines: &str, encoding: Encoding) -> Batch {
        let mut batch = Batch::default();
        batch.fill(&mut json_lines::points(lines.as_bytes(), Default::default()), encoding).unwrap();
        batch
    }

    #[test]
    fn body_has_the_chosen_encoding_and_the_exact_metadata() {
        let lines =
            "{\"id\":7,\"vector\":[1,-2],\"metadata\":{\"z\":1.50,\"a\":1}}\n{\"id\":\"b\",\"vector\":[0]}";
        let body = |encoding| String::from_utf8(first_batch(lines, encoding).body()).unwrap();
        assert_eq!(
            body(Encoding::Array),
            r#"{"points":[{"id":"7","vector":[1.0,-2.0],"metadata":{"z":1.50,"a":1}},{"id":"b","vector":[0.0]}]}"#
        );
        assert!(body(Encoding::Base64).starts_with(r#"{"points":[{"id":"7","vector":"AACAPwAAAMA=","#));
    }

    #[test]
    fn batch_is_bounded_by_count_and_bytes() {
        let line =
            |bytes| format!("{{\"id\":1,\"vector\":[1],\"metadata\":{{\"a\":\"{}\"}}}}\n", "x".repeat(bytes));
        assert_eq!(first_batch(&line(1).repeat(MAX_POINTS + 1), Encoding::Array).locations.len(), MAX_POINTS);
        assert_eq!(first_batch(&line(FULL_BYTES / 2).repeat(3), Encoding::Array).locations.len(), 2);
    }

    #[test]
    fn index_in_an_error_becomes_the_line() {
        let batch = || first_batch(&"\n{\"id\":1,\"vector\":[0]}\n".repeat(2), Encoding::Array);
        let locate = |refused_index| {
            let refusal = Refusal { refused_index, cause: "bad".into(), ..Refusal::default() };
            batch().remove_refused(refusal).map(|error| describe(&error))
        };
        assert_eq!(locate(Some(1)).unwrap(), "line 4 (id \"1\"): bad");
        assert_eq!(locate(Some(2)), None);
        assert_eq!(locate(None), None);
    }
}
