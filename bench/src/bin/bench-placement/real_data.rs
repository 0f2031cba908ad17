//! Workloads with the sizes and loads of real systems. The data are not in the repository, and `--data` names their file.
//!
//! It is a JSON object with a list of rows for each source. A row has a size, a rate of reads and a rate of writes, in any units:
//!
//! - `twitter`: the working set, reads and writes of 48 caches, from `stat/2020Mar.md` of <https://github.com/twitter/cache-trace>
//!   (Yang, Yue and Rashmi; CC BY 4.0).
//! - `wikipedia`: the pages, monthly views and monthly edits of the 100 largest wikis, from
//!   <https://github.com/wikimedia-research/wiki-comparison> (Wikimedia Foundation; MIT).

use std::collections::BTreeMap;

use anyhow::{Context, ensure};
use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;

use crate::workload::{COPIES, F32_MEMORY_RATIO, FILL, NODES, Scenario, Workload};

/// The requests per second that all nodes serve together.
const REQUESTS_PER_S: f64 = 60_000.0;
/// A collection has enough shards that each has at most this part of all bytes. That is a tenth of a node's memory.
const MAX_SIZE_PART: f64 = 0.1 * COPIES / (FILL * NODES as f64);
/// The same for the load: half of a node's.
const MAX_LOAD_PART: f64 = 0.5 / NODES as f64;

/// A size, a rate of reads and a rate of writes.
type Row = [f64; 3];

/// The rows of each source.
#[derive(Clone, Default)]
pub(crate) struct RealData(pub(crate) BTreeMap<String, Vec<Row>>);

impl RealData {
    /// Reads the file at `path`.
    pub(crate) fn read(path: &str) -> Result<Self, String> {
        let read = || {
            let text = std::fs::read_to_string(path)?;
            let sources: BTreeMap<String, Vec<Row>> =
                serde_json::from_str(&text).context("expected lists of [size, reads, writes] by source")?;
            for (name, rows) in &sources {
                ensure!(rows.iter().flatten().all(|value| *value >= 0.0), "{name} has a negative number");
                ensure!(total_size(rows) > 0.0 && total_load(rows) > 0.0, "{name} has no sizes or no load");
            }
            Ok(Self(sources))
        };
        read().map_err(|error: anyhow::Error| format!("{error:#}"))
    }
}

fn total_size(rows: &[Row]) -> f64 {
    rows.iter().map(|[size, _, _]| size).sum()
}

fn total_load(rows: &[Row]) -> f64 {
    rows.iter().map(|[_, reads, writes]| reads + COPIES * writes).sum()
}

/// Makes each row a collection, on equal machines. The seed chooses the order in which they are created.
pub(crate) fn workload(rows: &[Row], seed: u64) -> Workload {
    let mut workload = Workload::on((0..NODES).map(|number| Scenario::Even.machine(number)).collect());
    let mut shuffled = rows.to_vec();
    shuffled.shuffle(&mut StdRng::seed_from_u64(seed));
    for [size, reads, writes] in shuffled {
        let for_size = size / total_size(rows) / MAX_SIZE_PART;
        let for_load = (reads + writes) / total_load(rows) / MAX_LOAD_PART;
        let shards = (for_size.max(for_load).ceil() as usize).next_power_of_two();
        let scale = REQUESTS_PER_S / total_load(rows) / shards as f64;
        // A shard's writes are given for each read, so it needs some reads.
        let reads = reads.max(writes / 1e3).max(f64::MIN_POSITIVE);
        workload
            .add(F32_MEMORY_RATIO, None, shards, || (size / shards as f64, reads * scale, writes / reads));
    }
    workload.fill_memory(FILL);
    workload
}
