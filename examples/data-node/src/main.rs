//! A complete data node on redb with brute-force search: replicated, fenced, migrated live. See clients/rust/README.md.

use axum::body::{Body, Bytes};
use axum::extract::{DefaultBodyLimit, Path, Request, State};
use axum::{Json, Router, http::HeaderMap, http::StatusCode, middleware, response::Response, routing};
use redb::{Database, ReadableDatabase, ReadableTable, TableDefinition};
use ruvector_cluster_client::{node::*, replica::Key, replica::Value};
use ruvector_cluster_process::data_node::{Process, serve};

const ROWS: TableDefinition<'_, &str, ((u64, u64), &[u8])> = TableDefinition::new("rows");
type Node = State<DataNode<Vectors>>;
type Refusal = (StatusCode, HeaderMap, String);
type Found = Vec<(f32, String)>;
struct Vectors(Database);

impl ShardStore for Vectors {
    type Options = ();
    type Query = (Vec<f64>, usize);
    type Found = Found;
    fn open(path: &std::path::Path, (): &()) -> Result<Self, StoreFault> {
        let store = Self(Database::create(path)?);
        store.write(&[], &[]).map(|()| store)
    }
    fn stamps(&self) -> Result<Vec<Stamp>, StoreFault> {
        let mut stamps = Vec::new();
        for row in self.0.begin_read()?.open_table(ROWS)?.iter()? {
            let (key, row) = row?;
            let (at, value) = row.value();
            stamps.push(Stamp { key: key.value().into(), position: at.into(), bytes: value.len() as u64 });
        }
        Ok(stamps)
    }
    fn get(&self, key: &str) -> Result<Option<Value>, StoreFault> {
        let rows = self.0.begin_read()?.open_table(ROWS)?;
        Ok(rows.get(key)?.map(|row| Value::copy_from_slice(row.value().1)))
    }
    fn write(&self, put: &[Row], remove: &[Key]) -> Result<(), StoreFault> {
        let mut writing = self.0.begin_write()?;
        writing.set_two_phase_commit(true); // Otherwise redb silently undoes a damaged last commit.
        let mut rows = writing.open_table(ROWS)?;
        put.iter().try_for_each(|r| rows.insert(&*r.key, (r.position.into(), &*r.value)).map(drop))?;
        remove.iter().try_for_each(|key| rows.remove(&**key).map(drop))?;
        drop(rows);
        Ok(writing.commit()?)
    }
    fn search(view: &View<'_, Self>, (vector, k): &Self::Query) -> Result<Found, StoreFault> {
        let near = |Row { key, value, .. }| {
            let other: Vec<f64> = serde_json::from_slice(&value)?;
            let squares = vector.iter().zip(&other).map(|(a, b)| (a - b) * (a - b));
            Ok(((squares.sum::<f64>().sqrt() as f32).min(f32::MAX), key.to_string()))
        };
        Ok(nearest(view.rows().map(|row| near(row?)).collect::<Result<_, StoreFault>>()?, *k))
    }
}

fn nearest(mut found: Found, k: usize) -> Found {
    found.sort_by(|a, b| a.0.total_cmp(&b.0).then_with(|| a.1.cmp(&b.1)));
    found.into_iter().take(k).collect()
}

async fn put(State(node): Node, Path(id): Path<String>, Json(vector): Json<Vec<f64>>) -> Result<(), Refusal> {
    Ok(node.try_write(vec![(id.into(), Some(format!("{vector:?}").into()))], None).await.map(drop)?)
}

async fn get(State(node): Node, Path(id): Path<String>) -> Result<Bytes, Refusal> {
    let (_, value) = node.try_read(&id.into(), None).await?;
    value.ok_or((StatusCode::NOT_FOUND, HeaderMap::new(), "there is no such vector".to_owned()))
}

async fn search(State(node): Node, Json(query): Json<(Vec<f64>, usize)>) -> Result<Json<Found>, Refusal> {
    let (k, by_shard) = (query.1, node.try_search(query).await?);
    Ok(Json(nearest(by_shard.into_iter().flatten().collect(), k)))
}

async fn receive(State(node): Node, request: Request, next: middleware::Next) -> Result<Response, Refusal> {
    let (head, body) = request.into_parts();
    let body = node.receive(&head, body.into_data_stream()).await?;
    if head.uri.path().starts_with(PEER_PATH) {
        return Ok(node.answer_peer(&head, &body).await.map(Body::from));
    }
    Ok(next.run(Request::from_parts(head, Body::from(body.clone()))).await)
}

#[tokio::main]
async fn main() -> Result<(), StoreFault> {
    let process = Process::begin()?;
    let mut args = std::env::args_os().skip(1).map_while(|arg| arg.into_string().ok());
    let mut arg = || args.next().ok_or("usage: data-node NODE_ID HOST:PORT DATA_DIR COORDINATOR,...");
    let (node_id, listen, data_dir, coordinators) = (arg()?.parse()?, arg()?, arg()?, arg()?);
    let listener = tokio::net::TcpListener::bind(&listen).await?;
    let config = NodeConfig::new(node_id, listen, coordinators.split(','), data_dir);
    let (node, task) = DataNode::<Vectors>::open(config, ()).await?;
    let app = Router::new()
        .route("/vectors/{id}", routing::put(put).get(get))
        .route("/search", routing::post(search))
        .layer(DefaultBodyLimit::disable())
        .layer(middleware::from_fn_with_state(node.clone(), receive));
    let server = serve(listener, app.with_state(node), task.closing());
    Ok(task.run(process.shutdown(), server).await?)
}
