//! Lists a collection's pieces, and reads a page of one. The list may come from an outdated map, since the pieces of any map cover
//! each key exactly once.

use axum::body::Bytes;
use axum::http::{HeaderMap, HeaderValue, Uri};
use axum::response::Response;
use ruvector_cluster_data_node::node::{DataNode, ShardStore};
use ruvector_cluster_data_node::unstable::search_options_of;
use ruvector_cluster_protocol::ids::ShardId;
use ruvector_cluster_protocol::map::CompactMap;
use ruvector_cluster_protocol::wire::{DEFAULT_COLLECTION, NodeAddr, NodeStatus};

use super::{RawQuery, RawReply, RawService, ask, check_collection, mismatch, parse, reject_parameters};
use crate::http::round::ROUND_BYTES;
use crate::http::{ApiError, MAX_ROWS, Round, Scroll, count_shards, in_partition};
use crate::raw::{BINARY, PRIMARY_ADDR, Piece, Pieces, PlacedPiece, ReadPiece, RowPage};

/// The size of a page, unless the request sets `max_bytes`. The budget for responses covers 32 of them.
const DEFAULT_BYTES: usize = 4 << 20;
/// What a listed piece takes of that budget. A million of them fit into one response.
const PIECE_BYTES: usize = 32;
/// How long a request waits for a newer map, if the cached one lacks its piece.
const MAP_WAIT_MS: u64 = 1_000;

/// Serves `GET raw/pieces`.
///
/// # Errors
/// 503 while the node's map has no shards of the collection.
pub async fn list_pieces<P: RawService>(service: P, uri: Uri) -> Result<Response, ApiError> {
    reject_parameters(&uri)?;
    let mut reservation = service.responses().reservation(service.node().collection_id(), None);
    reservation.grow_to(count_shards(service.node()) * PIECE_BYTES)?;
    let unknown = || ApiError::unavailable("this node knows no shards of the collection yet".to_owned());
    reservation.respond(move || pieces_of(service.node()).ok_or_else(unknown)).await
}

fn pieces_of<S: ShardStore>(node: &DataNode<S>) -> Option<Pieces> {
    let map = node.router().cache().load()?;
    let collection = map.collection_by_id(node.collection_id()).filter(|view| view.shard_count() > 0)?;
    let place = |shard| PlacedPiece {
        piece: Piece { shard, cuts: map.cut_count(shard) },
        primary: primary_of(&map, shard),
    };
    let pieces = collection.shards().map(|shard| place(shard.id)).collect();
    Some(Pieces {
        collection_id: collection.id,
        name: collection.record.map_or(DEFAULT_COLLECTION, |record| &record.name).to_owned(),
        cluster_id: map.cluster_id().to_owned(),
        generation: map.generation,
        kind: S::node_kind(node.store_options()),
        layout: S::layout(node.store_options()),
        pieces,
    })
}

fn primary_of(map: &CompactMap, shard: ShardId) -> Option<NodeAddr> {
    let primary = map.shard(shard)?.primary().filter(|node| node.status() != Some(NodeStatus::Down))?;
    Some(NodeAddr { node: primary.id.clone(), addr: primary.addr()?.to_owned() })
}

/// Serves `POST raw/read`.
///
/// # Errors
/// If the request is invalid, or a shard of the piece can't serve it.
pub async fn read_piece<P: RawService>(
    service: P,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, ApiError> {
    reject_parameters(&uri)?;
    let ReadPiece { collection_id, piece, partition, after, limit, max_bytes } =
        parse(&headers, body, Ok::<ReadPiece, ApiError>).await?;
    check_collection(&service, collection_id)?;
    let node = in_partition(service.node(), partition.as_deref())?;
    after.as_deref().map_or(Ok(()), |key| P::KEY.check(key))?;
    let limit = in_range("limit", limit.unwrap_or(MAX_ROWS), MAX_ROWS)?;
    let max_bytes = in_range("max_bytes", max_bytes.unwrap_or(DEFAULT_BYTES), ROUND_BYTES)?;

    let (shard, parts) = (piece.shard, count_parts(service.node(), &piece).await?);
    let options = search_options_of(piece);
    let mut reservation = service.responses().reservation(node.collection_id(), node.partition());
    let mut scroll = Scroll::new(after, limit);
    while let Some(window) = scroll.window_of_first_rows(parts, max_bytes) {
        let mut round = Round::default();
        for reply in ask::<P>(&node, RawQuery::Page(window), &options).await? {
            let RawReply::Page(page) = reply else { return Err(mismatch()) };
            round.add(page);
        }
        scroll.add(round, &mut reservation)?;
    }
    let mut response = reservation.respond_with(BINARY, move || Ok(page_of(scroll).encode())).await?;
    let primary = service.node().router().cache().load().and_then(|map| primary_of(&map, shard));
    if let Some(addr) = primary.and_then(|primary| HeaderValue::from_str(&primary.addr).ok()) {
        response.headers_mut().insert(PRIMARY_ADDR, addr);
    }
    Ok(response)
}

fn in_range(field: &str, value: usize, max: usize) -> Result<usize, ApiError> {
    if (1..=max).contains(&value) {
        Ok(value)
    } else {
        Err(ApiError::invalid(format!("field `{field}` must be 1 to {max}")))
    }
}

/// Returns how many shards have the piece now. That only sizes their pages: the search finds the shards itself.
async fn count_parts<S: ShardStore>(node: &DataNode<S>, piece: &Piece) -> Result<usize, ApiError> {
    let collection = node.collection_id();
    let seen = match node.router().cache().load() {
        Some(map) => match piece.shards(&map, collection) {
            Some(shards) => return Ok(shards.len()),
            None if map.shard(piece.shard).is_some() && map.cut_count(piece.shard) >= piece.cuts => {
                return Err(ApiError::invalid(format!("collection @{collection} has no piece {piece}")));
            }
            // The client may have the piece from a node with a newer map.
            None => Some(map.revision),
        },
        None => None,
    };
    node.router().refresh(seen, MAP_WAIT_MS).await;
    let shards = node.router().cache().load().and_then(|map| piece.shards(&map, collection));
    Ok(shards.map_or(1, |shards| shards.len()))
}

fn page_of(scroll: Scroll) -> RowPage {
    let (values, next) = scroll.finish();
    let mut page = RowPage { rows: Vec::with_capacity(values.len()), lost: Vec::new(), next };
    for (key, write) in values {
        match write.value {
            Some(value) => page.rows.push((key, value)),
            None => page.lost.push(key),
        }
    }
    page
}
