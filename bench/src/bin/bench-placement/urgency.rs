//! Times a rebuild during a drain, with and without a bandwidth limit, and checks that the drain still ends.

use ruvector_cluster::unstable::metadata::Wish;
use ruvector_cluster_bench::figures::table;

use crate::goals::{Goals, spread};
use crate::repairs::{REBUILD_TARGET, Timeline, has_room, rebuild};
use crate::simulation::{BYTES_PER_S, Simulation};
use crate::unequal::Source;
use crate::workload::ZONES;

/// The node is lost this long after the drain has begun.
const DRAINED_SECONDS: u64 = 10;

/// The figures of all seeds of one source, layout and limit.
#[derive(Default)]
struct Figures {
    alone_seconds: Vec<f64>,
    during_drain: Vec<f64>,
    /// The bytes copied until the drain has ended, over those of both nodes.
    copied: Vec<f64>,
    unfinished_drains: usize,
}

impl Figures {
    /// Drains the last node, and loses the second. They are in different zones if there are several, since the drain would
    /// otherwise take one of the rebuild's three targets away.
    fn measure(&mut self, settled: &Simulation, max_bytes_per_s: u64) {
        let mut alone = settled.clone();
        alone.limit_bandwidth(max_bytes_per_s);
        let mut both = alone.clone();
        let drained = both.nodes.last().unwrap().id.clone();
        both.request(&drained, Wish::Drain);
        if !has_room(&both) {
            return;
        }
        let alone_seconds = rebuild(&mut alone).seconds();
        (0..DRAINED_SECONDS).for_each(|_| both.run_second());
        self.alone_seconds.push(alone_seconds);
        self.during_drain.push(rebuild(&mut both).seconds() / alone_seconds);

        Timeline::of(&mut both, |it| it.metadata.copies_of(&drained) == 0);
        self.unfinished_drains += usize::from(both.metadata.copies_of(&drained) > 0);
        let held = [&drained, &settled.nodes[1].id].into_iter().flat_map(|id| settled.metadata.shards_of(id));
        let held_bytes: f64 = held.map(|shard| settled.shards[&shard].bytes).sum();
        self.copied.push(both.tally.copied_bytes / held_bytes);
    }
}

pub(crate) fn print(sources: &[Source<'_>], goals: &mut Goals) {
    let mut rows = Vec::new();
    for zones in [ZONES.len(), 1] {
        for source in sources {
            // The limit lets the whole cluster copy as fast as one node can.
            let mut limits = [0, BYTES_PER_S as u64].map(|limit| (limit, Figures::default()));
            for seed in source.seeds.clone() {
                let settled = crate::repairs::settled(source, seed, zones, goals);
                limits.iter_mut().for_each(|(limit, figures)| figures.measure(&settled, *limit));
            }
            for (limit, figures) in limits {
                goals.missed += usize::from(figures.unfinished_drains > 0);
                rows.push(vec![
                    source.name.to_owned(),
                    zones.to_string(),
                    if limit == 0 { "none".to_owned() } else { format!("{} MB/s", limit / 1_000_000) },
                    figures.during_drain.len().to_string(),
                    spread(&figures.alone_seconds),
                    spread(&figures.during_drain),
                    goals.at_most(REBUILD_TARGET, &figures.during_drain),
                    figures.unfinished_drains.to_string(),
                    spread(&figures.copied),
                ]);
            }
        }
    }
    let head = [
        "Data",
        "Zones",
        "Limit",
        "Seeds with room",
        "Rebuild alone, seconds",
        "During a drain / alone",
        "Target",
        "Drains that did not end",
        "Bytes copied / lost and drained",
    ];
    table("A rebuild during a drain", &head, &rows);
}
