//! Runs `vector-node import`. A thread reads the file and encodes batches, while a few requests are in flight.
//!
//! Invariants:
//! - Two batches that share an id are never in flight together, so the last point with an id wins.
//! - Completed batches are counted in the order of the file. So if the command reports N points as imported, those are the file's
//!   first N points, apart from the rows in `--bad-rows`.
//! - A point whose id is made up replaces only a point with the same vector ([`made_up_ids`]).
//! - If the file has an unreadable point, all points before it are written first.

use std::collections::VecDeque;
use std::path::PathBuf;

use anyhow::{Context, anyhow, ensure};
use bytes::Bytes;
use ruvector_cluster_server::refusal::Refusal;
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;
use vector_node::unstable::WriteResponse;

use super::bad_rows::{self, BadRows};
use super::batch::{Batch, Encoding};
use super::client::{Client, Connection, RequestError};
use super::columns::Columns;
use super::expected::Expected;
use super::input::{self, Format, Offset};
use super::partitions::Source;
use super::point::{BadRow, Location, Point, Points};
use super::progress::{Progress, print_line};
use super::repeats::Repeats;
use super::{UsageError, dry_run, encoding, made_up_ids, until_signal};

/// Enough for the node to parse one batch while it replicates and syncs others.
const MAX_IN_FLIGHT: usize = 4;

#[derive(clap::Args)]
pub(crate) struct Options {
    /// The file to read, or - for stdin.
    file: PathBuf,
    /// The file's format. By default, its content and its name decide. Only .fvecs data need the name or this option.
    #[arg(long, value_enum)]
    format: Option<Format>,
    /// The encoding of a text file, such as windows-1252 or shift_jis [default: as its byte order mark says, or UTF-8]
    #[arg(long, value_name = "NAME", value_parser = encoding::parse_label)]
    encoding: Option<&'static encoding_rs::Encoding>,
    /// Reads the whole file, and prints its types and first points. Needs no cluster, and writes nothing to one.
    #[arg(long)]
    dry_run: bool,
    /// Writes bad rows to this file as JSON Lines, each with its line and its error, and imports the others.
    #[arg(long, value_name = "FILE")]
    bad_rows: Option<PathBuf>,
    #[command(flatten)]
    columns: Columns,
    #[command(flatten)]
    connection: Connection,
}

pub(super) async fn run(options: Options) -> anyhow::Result<()> {
    let client = Client::new(&options.connection)?;
    let name = if options.file.as_os_str() == "-" { "stdin".into() } else { options.file.to_string_lossy() };
    let failed = format!("cannot import {name}");
    let partitions = Source::of(&options.columns);
    let (points, offset) = input::open(&options.file, options.format, options.encoding, options.columns)
        .context(failed.clone())?;
    let bad_rows = options.bad_rows.map(|path| BadRows::create(&path, &offset.0)).transpose()?;
    let explain = |error: anyhow::Error, outcome: &str| match error.downcast::<UsageError>() {
        Ok(usage) => anyhow!(usage).context(failed.clone()),
        Err(error) => {
            let hint =
                if error.is::<BadRow>() { "; to leave out bad rows, pass --bad-rows FILE" } else { "" };
            anyhow!("{failed}: {}{hint}\n{outcome}", bad_rows::describe(&error))
        }
    };
    if options.dry_run {
        let result = dry_run::run(partitions.label(points), &offset, bad_rows.as_ref());
        return result.map_err(|error| explain(error, "dry run: nothing was written"));
    }
    let mut import =
        Import { bad_rows, partitions, ..Import::new(client, Some(offset), Progress::start("imported")) };
    let result = until_signal(import.write_all(points)).await;
    let repeats = result.map_err(|error| explain(error, &import.partial_outcome()))?;
    if let Some(bad_rows) = &import.bad_rows {
        bad_rows.finish(import.progress.points()).context(failed)?;
    }
    if import.written_through.is_none() {
        print_line(&format!("warning: {name} contains no points"));
    }
    import.progress.finish(&repeats.summary());
    Ok(())
}

/// A batch that was sent, but is not yet counted as written.
struct Request {
    batch: Batch,
    response: AbortOnDropHandle<anyhow::Result<Option<usize>>>,
}

/// Writes the points of a file.
struct Import {
    client: Client,
    offset: Option<Offset>,
    /// In the order of the file.
    in_flight: VecDeque<Request>,
    progress: Progress,
    /// All points up to and including this one are written.
    written_through: Option<Location>,
    /// Without it, a bad row stops the import.
    bad_rows: Option<BadRows>,
    partitions: Source,
}

impl Import {
    fn new(client: Client, offset: Option<Offset>, progress: Progress) -> Self {
        Self {
            client,
            offset,
            in_flight: VecDeque::new(),
            progress,
            written_through: None,
            bad_rows: None,
            partitions: Source::Ids,
        }
    }

    async fn write_all(&mut self, points: Points) -> anyhow::Result<Repeats> {
        self.client.find_data_nodes().await?;
        // A switch of an alias must not divide the file between two collections.
        self.client.pin_collection(self.partitions.name()).await?;
        // A node without this route does not accept base64 either. If the rejection has another cause, the first write reports it.
        let (encoding, expected) = match self.client.get(&self.client.path("info")).await {
            Ok(info) => (Encoding::Base64, serde_json::from_slice::<Expected>(&info).ok()),
            Err(RequestError::Rejected { .. }) => (Encoding::Array, None),
            Err(error) => return Err(error.into()),
        };
        let separator = expected.as_ref().and_then(|expected| expected.partition_separator);
        let points = self.partitions.clone().complete_ids(points, separator)?;
        let points: Points = match (&self.bad_rows, expected) {
            (Some(bad_rows), Some(expected)) => bad_rows.divert(expected.enforce(points)),
            (Some(bad_rows), None) => bad_rows.divert(points),
            // Batches need not retain the texts.
            (None, _) => Box::new(points.map(|point| point.map(|point| Point { text: Vec::new(), ..point }))),
        };
        self.write(points, encoding).await
    }

    /// Writes `points` to the client's collection.
    async fn write(&mut self, points: Points, encoding: Encoding) -> anyhow::Result<Repeats> {
        let mut repeats = Repeats::default();
        let (sender, mut batches) = mpsc::channel(1);
        // Not a blocking task, because the runtime would wait at exit for its read from stdin.
        let reader = std::thread::Builder::new().spawn(move || {
            let points = points.inspect(|point| point.iter().for_each(|point| repeats.observe(point)));
            read_batches(points, encoding, &sender).map(|()| repeats)
        })?;
        loop {
            // Responses are handled as they arrive, because a pipe may stall for a long time.
            let batch = tokio::select! {
                biased;
                completed = self.complete_oldest(), if !self.in_flight.is_empty() => {
                    completed?;
                    continue;
                }
                batch = batches.recv() => batch,
            };
            let Some(batch) = batch else { break };
            while self.must_complete_oldest_before(&batch) {
                self.complete_oldest().await?;
            }
            if let Err(conflict) =
                made_up_ids::check(&self.client, self.partitions.name(), &batch.made_up).await
            {
                self.complete_all().await?;
                return Err(conflict);
            }
            let request = self.send(batch);
            self.in_flight.push_back(request);
        }
        self.complete_all().await?;
        reader.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }

    async fn complete_all(&mut self) -> anyhow::Result<()> {
        while !self.in_flight.is_empty() {
            self.complete_oldest().await?;
        }
        Ok(())
    }

    fn must_complete_oldest_before(&self, next: &Batch) -> bool {
        self.in_flight.len() >= MAX_IN_FLIGHT
            || self.in_flight.iter().any(|request| request.batch.shares_id_with(next))
    }

    fn send(&self, batch: Batch) -> Request {
        let client = self.client.clone();
        let partition = self.partitions.name().map(str::to_owned);
        let made_up = batch.made_up.clone();
        let body = batch.body();
        let task = tokio::spawn(async move {
            let written = made_up_ids::write_unused(&client, partition.as_deref(), &made_up).await?;
            if written == made_up.len() {
                return Ok(Some(written));
            }
            anyhow::Ok(write_batch(client, body).await?)
        });
        Request { batch, response: AbortOnDropHandle::new(task) }
    }

    /// Waits for the oldest request. It remains in `in_flight` if its outcome stays unknown, or if it is sent again. Cancel safe.
    async fn complete_oldest(&mut self) -> anyhow::Result<()> {
        let Some(Request { batch, response }) = self.in_flight.front_mut() else { return Ok(()) };
        let confirmed = match response.await?.map_err(anyhow::Error::downcast::<RequestError>) {
            Ok(confirmed) => confirmed,
            // The node validates a batch before it writes any point.
            Err(Ok(RequestError::Rejected { status, detail, refusal }))
                if matches!(status.as_u16(), 400 | 413 | 422) =>
            {
                let batch = std::mem::take(batch);
                self.in_flight.pop_front();
                return self.resend_without_refused(batch, refusal, detail);
            }
            Err(Ok(failed)) => return Err(failed.into()),
            Err(Err(conflict)) => return Err(conflict),
        };
        let written = batch.locations.len();
        ensure!(
            confirmed == Some(written),
            "the server did not confirm the write: check that --url is the address of a data node"
        );
        self.written_through = batch.locations.last().copied();
        self.progress.advance(written, self.offset.as_ref().and_then(Offset::percent));
        self.in_flight.pop_front();
        Ok(())
    }

    /// Moves the point that a node has refused to the bad rows. The rest of its batch is the oldest request again.
    fn resend_without_refused(
        &mut self,
        mut batch: Batch,
        refusal: Refusal,
        detail: String,
    ) -> anyhow::Result<()> {
        let error = batch.remove_refused(refusal).unwrap_or_else(|| anyhow!(detail));
        let Some(bad_rows) = &self.bad_rows else { return Err(error) };
        bad_rows.add(error)?;
        if !batch.locations.is_empty() {
            let request = self.send(batch);
            self.in_flight.push_front(request);
        }
        Ok(())
    }

    /// Describes what a failed import has written.
    fn partial_outcome(&self) -> String {
        let mut text = self.progress.total();
        if let Some(location) = self.written_through {
            text += &format!(", through {location}");
        }
        let unknown: usize = self.in_flight.iter().map(|request| request.batch.locations.len()).sum();
        if unknown > 0 {
            text += &format!(", and possibly up to {unknown} more");
        }
        text + "; it is safe to repeat the import"
    }
}

/// Writes a batch. Returns how many points the server has confirmed, or `None` if the response is not that of a data node.
async fn write_batch(client: Client, mut body: Vec<u8>) -> Result<Option<usize>, RequestError> {
    let mut written_before = 0;
    loop {
        let sent = Bytes::from(body);
        let not_done = match client.write(&client.path("vectors"), sent.clone()).await {
            Ok(response) => {
                let response = serde_json::from_slice::<WriteResponse>(&response).ok();
                return Ok(response.map(|response| written_before + response.written));
            }
            Err(RequestError::PartlyFenced { not_done: Some(ids) }) => ids,
            Err(error) => return Err(error),
        };
        // Each round has fewer points, so the loop ends.
        let Some((rest, dropped)) = super::batch::body_with_only(&sent, &not_done) else { return Ok(None) };
        body = rest;
        written_before += dropped;
    }
}

/// Sends batches until the points end, a point is unreadable, or the receiver is gone.
fn read_batches(
    mut points: impl Iterator<Item = anyhow::Result<Point>>,
    encoding: Encoding,
    sender: &mpsc::Sender<Batch>,
) -> anyhow::Result<()> {
    loop {
        let mut batch = Batch::default();
        let result = batch.fill(&mut points, encoding);
        let is_last = !batch.is_full();
        if batch.locations.is_empty() || sender.blocking_send(batch).is_err() || is_last {
            return result;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;
    use std::sync::{Arc, Mutex};

    use axum::routing::{get, post};
    use axum::{Json, Router};
    use http::StatusCode;
    use ruvector_cluster_protocol::write_id::WriteId;
    use serde_json::{Value, json};

    use super::*;
    use crate::files::batch::MAX_POINTS;
    use crate::files::json_lines;
    use crate::files::tests::{client_of, client_of_alias};

    type Written = Arc<Mutex<Vec<Value>>>;

    /// Returns a node without `/v1/info` that records the written points. It fails the first attempt of the batch that starts
    /// with the id 0, so that a later batch could overtake that one.
    fn recording_node() -> (Router, Written) {
        let (written, failure) =
            (Written::default(), Arc::new(Mutex::new(Some(StatusCode::SERVICE_UNAVAILABLE))));
        let record = Arc::clone(&written);
        let write = async move |Json(body): Json<Value>| {
            let points = body["points"].as_array().unwrap();
            if let Some(status) = failure.lock().unwrap().take_if(|_| points[0]["id"] == "0") {
                return Err(status);
            }
            record.lock().unwrap().extend_from_slice(points);
            Ok(Json(WriteResponse { written: points.len() }))
        };
        (Router::new().route("/v1/vectors", post(write)), written)
    }

    async fn import(node: Router, lines: String) -> (anyhow::Result<()>, String) {
        let mut import = Import::new(client_of(node, 60_000).await, None, Progress::start("imported"));
        let result =
            import.write_all(Box::new(json_lines::points(Cursor::new(lines), Columns::default()))).await;
        (result.map(drop), import.partial_outcome())
    }

    fn lines(count: usize) -> String {
        (0..count).map(|id| format!("{{\"id\":{id},\"vector\":[1]}}\n")).collect()
    }

    #[tokio::test]
    async fn later_point_with_the_same_id_waits_for_a_retried_batch() {
        let (node, written) = recording_node();
        import(node, lines(2 * MAX_POINTS) + r#"{"id":5,"vector":[2]}"#).await.0.unwrap();
        let written = written.lock().unwrap();
        let vectors: Vec<&Value> = written.iter().filter(|p| p["id"] == "5").map(|p| &p["vector"]).collect();
        assert_eq!(vectors, [&json!([1.0]), &json!([2.0])]);
        assert_eq!(written.len(), 2 * MAX_POINTS + 1);
    }

    #[tokio::test]
    async fn retry_keeps_its_id_and_a_fenced_batch_sends_only_the_rest() {
        let requests = Arc::new(Mutex::new(Vec::new()));
        let record = Arc::clone(&requests);
        let write = async move |headers: http::HeaderMap, Json(body): Json<Value>| {
            let (id, _) = WriteId::from_header(headers["x-write-id"].to_str().unwrap()).unwrap();
            let mut requests = record.lock().unwrap();
            requests.push((id, body["points"].as_array().unwrap().len()));
            match requests.len() {
                1 => (StatusCode::CONFLICT, Json(json!({"next_sequence": 1_u64 << 52, "not_done": ["1"]}))),
                2 => (StatusCode::GATEWAY_TIMEOUT, Json(json!({}))),
                _ => (StatusCode::OK, Json(json!({"written": 1}))),
            }
        };
        import(Router::new().route("/v1/vectors", post(write)), lines(3)).await.0.unwrap();
        let (ids, counts): (Vec<WriteId>, Vec<usize>) = requests.lock().unwrap().iter().copied().unzip();
        assert_eq!(counts, [3, 1, 1]);
        assert!(ids[1].writer != ids[0].writer && ids[1].sequence >= 1 << 52, "{ids:?}");
        assert_eq!(ids[2], WriteId::new(ids[1].writer, ids[1].sequence, 2));
    }

    #[tokio::test]
    async fn points_before_an_unreadable_line_are_written_and_reported() {
        let (node, written) = recording_node();
        let node = node.route("/v1/info", get(async || "{}"));
        let (result, outcome) = import(node, lines(2) + "oops\n" + &lines(1)).await;
        assert_eq!(result.unwrap_err().to_string(), "line 3");
        assert_eq!(outcome, "imported 2 points, through line 2; it is safe to repeat the import");
        assert_eq!(*written.lock().unwrap(), ["0", "1"].map(|id| json!({"id": id, "vector": "AACAPw=="})));
    }

    #[tokio::test]
    async fn batch_is_sent_again_without_each_point_that_the_node_refuses() {
        let write = async |Json(body): Json<Value>| {
            let points = body["points"].as_array().unwrap();
            match points.iter().position(|point| point["id"] == "1" || point["id"] == "3") {
                Some(at) => {
                    let mut problem = json!({
                        "type": "", "title": "", "status": 422, "code": "", "detail": "reworded", "retryable": false, "request_id": "",
                    });
                    problem["refused_field"] = json!("points");
                    problem["refused_index"] = json!(at);
                    problem["cause"] = json!("odd");
                    Err((StatusCode::UNPROCESSABLE_ENTITY, Json(problem)))
                }
                None => Ok(Json(WriteResponse { written: points.len() })),
            }
        };
        let client = client_of(Router::new().route("/v1/vectors", post(write)), 60_000).await;
        let file = tempfile::NamedTempFile::new().unwrap();
        let bad_rows = BadRows::create(file.path(), &tempfile::tempfile().unwrap()).ok();
        let mut import = Import { bad_rows, ..Import::new(client, None, Progress::start("imported")) };
        import
            .write_all(Box::new(json_lines::points(Cursor::new(lines(5)), Columns::default())))
            .await
            .unwrap();
        assert_eq!(import.progress.points(), 3);
        let listed = std::fs::read_to_string(file.path()).unwrap();
        let listed: Vec<Value> = listed.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        let row = |id: usize| json!({"line": id + 1, "error": format!("(id \"{id}\"): odd"), "text": lines(5).lines().nth(id)});
        assert_eq!(listed, [row(1), row(3)]);
    }

    #[tokio::test]
    async fn partition_behind_an_alias_needs_no_other_shard() {
        let write = async |Json(body): Json<Value>| {
            assert_eq!(body["points"][0]["id"], "acme/0");
            Json(WriteResponse { written: 1 })
        };
        let client = client_of_alias(Router::new().route("/v1/collections/@7/vectors", post(write))).await;
        let partitions = Source::Named("acme".to_owned());
        let mut import = Import { partitions, ..Import::new(client, None, Progress::start("imported")) };
        let points = json_lines::points(Cursor::new(lines(1)), Columns::default());
        import.write_all(Box::new(points)).await.unwrap();
        assert_eq!(import.progress.points(), 1);
    }

    #[tokio::test]
    async fn point_that_another_import_writes_after_the_check_is_not_replaced() {
        let points = Arc::new(Mutex::new(json!([])));
        let stored = Arc::clone(&points);
        let scroll = async move || Json(json!({"points": *stored.lock().unwrap()}));
        let write_missing = async move || {
            *points.lock().unwrap() = json!([{"id": "0", "vector": "AAAAAA=="}]);
            Json(json!({"written": 0, "skipped": ["0"]}))
        };
        let (node, written) = recording_node();
        let node = node.route("/v1/scroll", post(scroll)).route("/v1/raw/write-missing", post(write_missing));
        let mut import = Import::new(client_of(node, 60_000).await, None, Progress::start("imported"));
        let point = Columns::default().numbered_point(Location::Row(0), 0, vec![1.0]);
        let error = import.write_all(Box::new(std::iter::once(Ok(point)))).await.map(drop).unwrap_err();
        assert!(error.to_string().contains("belongs to another point"), "{error}");
        assert!(written.lock().unwrap().is_empty());
    }

    #[tokio::test]
    async fn response_of_another_server_is_not_counted() {
        let (result, outcome) = import(Router::new().fallback(async || "<html>"), lines(2)).await;
        assert!(result.unwrap_err().to_string().contains("did not confirm the write"));
        assert!(outcome.starts_with("imported 0 points, and possibly up to 2 more"), "{outcome}");
    }
}
