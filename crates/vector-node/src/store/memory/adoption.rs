//! Gives a shard's table an index from the work that another table has done: that of another copy, or of the shard before a split.
//!
//! An *adoption* has three steps:
//! 1. The table starts a graph without links, which searches scan.
//! 2. Its vectors claim the other graph's nodes in order, by id and checksum, and move into the new graph. So no vector is in memory
//!    twice. Those without a node stay behind, and are indexed as usual afterwards.
//! 3. The graph gets its links. A copy takes them as they are, so its unclaimed nodes become tombstones. A half has too many
//!    unclaimed nodes for that, and [derives](Derivation) its links instead.
//!
//! The table is locked for a few nodes at a time, so writes and searches continue. The indexer must leave it alone meanwhile.

use std::path::Path;

use ruvector_cluster_data_node::node::StoreFault;
use ruvector_cluster_hnsw::{Derivation, Image};

use super::Memory;
use crate::store::graph::{Claim, Label, Quality, Received};
use crate::store::table::Table;

/// Each of these takes a few milliseconds.
const CLAIMS_PER_LOCK: usize = 1_024;
const LINKED_PER_LOCK: usize = 32;
/// A graph stops growing at two nodes per vector. One that is far larger belongs to other rows, and would only use up memory.
const MAX_NODES_PER_POINT: usize = 3;

/// Adopts the index file of another copy. Returns how many of the file's vectors this copy doesn't have.
pub(super) fn import(memory: &Memory, path: &Path) -> Result<u64, StoreFault> {
    let (empty, points) = {
        let table = memory.read();
        (table.empty_matrix(), table.len())
    };
    let Received { links, claims, mut rows } = Received::open(path, empty, points * MAX_NODES_PER_POINT)?;
    memory.change(Table::start_adoption)?;
    let (mut labels, mut outdated) = (0.., 0);
    for some in claims.chunks(CLAIMS_PER_LOCK) {
        memory.change(|table| {
            for (claim, label) in some.iter().zip(&mut labels) {
                if table.claim(claim).is_none() {
                    table.push_tombstone(rows.read(label), claim);
                    outdated += u64::from(claim.id.is_some());
                }
            }
        });
    }
    memory.change(|table| table.finish_adoption(links, rows.quality));
    Ok(outdated)
}

/// The adoption of a parent's graph, which the indexer advances step by step.
pub(super) enum Inheritance {
    Claiming {
        parent: Image,
        /// By the parent's label.
        claims: Vec<Claim>,
        /// The first claim that was not tried yet.
        next: usize,
        kept: Vec<Label>,
    },
    Linking(Box<Derivation>),
}

impl Inheritance {
    /// Returns `None` if the parent has no graph.
    pub(super) fn start(memory: &Memory, parent: &Memory) -> Result<Option<Self>, StoreFault> {
        let table = parent.read_long();
        let Some(graph) = table.best_graph() else { return Ok(None) };
        let (bytes, claims) = (graph.links().to_bytes()?, graph.claims(|slot| table.id(slot).clone()));
        drop(table);
        let parent = Image::parse(bytes, claims.len())?;
        memory.change(Table::start_adoption)?;
        Ok(Some(Self::Claiming { parent, claims, next: 0, kept: Vec::new() }))
    }

    /// Returns a measure of the remaining work, in nodes, which falls with each step.
    pub(super) fn remaining(&self) -> usize {
        match self {
            Self::Claiming { claims, next, .. } => 2 * claims.len() - next,
            Self::Linking(derivation) => derivation.remaining(),
        }
    }

    /// Takes one step, and clears `state` after the last. A failed step can be repeated.
    pub(super) fn advance(state: &mut Option<Self>, memory: &Memory) -> Result<(), StoreFault> {
        match state {
            Some(Self::Claiming { claims, next, kept, .. }) if *next < claims.len() => {
                let labels = *next..claims.len().min(*next + CLAIMS_PER_LOCK);
                *next = labels.end;
                memory.change(|table| {
                    kept.extend(labels.filter_map(|at| table.claim(&claims[at]).map(|()| at as Label)));
                });
            }
            Some(Self::Linking(derivation)) if derivation.remaining() > 0 => {
                let table = memory.read();
                derivation.advance(LINKED_PER_LOCK, table.unlinked_graph().ok_or("the graph was replaced")?);
            }
            Some(Self::Linking(derivation)) => {
                let links = derivation.to_links()?;
                memory.change(|table| table.finish_adoption(links, Quality::Good));
                *state = None;
            }
            Some(Self::Claiming { .. }) | None => {
                if let Some(Self::Claiming { parent, kept, .. }) = state.take() {
                    *state = Some(Self::Linking(Box::new(Derivation::new(parent, &kept))));
                }
            }
        }
        Ok(())
    }
}
