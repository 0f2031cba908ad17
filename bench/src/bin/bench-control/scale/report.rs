//! Prints the table of all sizes, and how the cost per shard changes with the size.

use std::time::Duration;

use ruvector_cluster_bench::figures::{mib, ms, percentile, print_ratio, rounded, table};

use super::{Memory, Size, WATCH};

/// The heartbeat rate for which the leader's CPU use is reported: 10,000 data nodes, each sending one per second.
const HEARTBEATS_PER_S: f64 = 10_000.0;

/// A row of the table. Both functions take the memory of an empty cluster and the results for one shard count.
struct Row {
    label: &'static str,
    cell: fn(Memory, &Size) -> String,
    /// The cost to divide by the shard count, if it is expected to grow with that count.
    cost: Option<fn(Memory, &Size) -> f64>,
}

fn s(time: Duration) -> String {
    format!("{:.2} s", time.as_secs_f64())
}

fn excess(of: u64, empty: u64) -> f64 {
    of.saturating_sub(empty) as f64
}

fn longest(times: &[Duration]) -> Duration {
    times.iter().max().copied().unwrap_or_default()
}

fn ratio(size: &Size) -> f64 {
    size.snapshot_cost.p99_during.as_secs_f64() / size.snapshot_cost.p99_without.as_secs_f64()
}

/// The measurements that grow with the number of shards.
const GROWING: &[Row] = &[
    Row {
        label: "register all nodes, assign all shards",
        cell: |_, size| s(size.assigned),
        cost: Some(|_, size| size.assigned.as_secs_f64()),
    },
    Row {
        label: "leader memory after assignment",
        cell: |empty, size| {
            let bytes = excess(size.memory.leader, empty.leader);
            format!("{}, {} bytes per shard", mib(bytes), rounded(bytes / size.shards as f64))
        },
        cost: Some(|empty, size| excess(size.memory.leader, empty.leader)),
    },
    Row {
        label: "follower memory after assignment",
        cell: |empty, size| {
            let bytes = excess(size.memory.follower, empty.follower);
            format!("{}, {} bytes per shard", mib(bytes), rounded(bytes / size.shards as f64))
        },
        cost: Some(|empty, size| excess(size.memory.follower, empty.follower)),
    },
    Row {
        label: "killed follower catches up",
        cell: |_, size| s(size.restarted),
        cost: Some(|_, size| size.restarted.as_secs_f64()),
    },
    Row {
        label: "follower memory after restart",
        cell: |empty, size| mib(excess(size.restarted_bytes, empty.follower)),
        cost: Some(|empty, size| excess(size.restarted_bytes, empty.follower)),
    },
    Row {
        label: "new follower catches up",
        cell: |_, size| {
            format!(
                "{}, from a snapshot of {}",
                s(size.installed.took),
                mib(size.installed.snapshot_bytes as f64)
            )
        },
        cost: Some(|_, size| size.installed.took.as_secs_f64()),
    },
    Row {
        label: "snapshot: max duration, size",
        cell: |_, size| {
            format!("{}, {}", s(longest(&size.snapshot_cost.took)), mib(size.snapshot_cost.bytes as f64))
        },
        cost: Some(|_, size| longest(&size.snapshot_cost.took).as_secs_f64()),
    },
    Row {
        label: "GET /v1/map, gzipped, first at a revision",
        cell: |_, size| format!("{}, {}", ms(size.map.first), mib(size.map.bytes as f64)),
        cost: Some(|_, size| size.map.first.as_secs_f64()),
    },
    Row {
        label: "GET /v1/map, gzipped, cached",
        cell: |_, size| ms(size.map.cached),
        cost: Some(|_, size| size.map.cached.as_secs_f64()),
    },
    Row {
        label: "GET /v1/map, uncompressed",
        cell: |_, size| format!("{}, {}", ms(size.map.plain), mib(size.map.plain_bytes as f64)),
        cost: Some(|_, size| size.map.plain.as_secs_f64()),
    },
];

/// The measurements that should not depend on the number of shards.
const CONSTANT: &[Row] = &[
    Row { label: "peak heartbeats/s", cell: |_, size| rounded(size.heartbeats.per_s()), cost: None },
    Row {
        label: "leader CPU at 10,000 heartbeats/s",
        cell: |_, size| {
            format!("{:.0} % of a core", size.heartbeat_cpu.as_secs_f64() * HEARTBEATS_PER_S * 100.0)
        },
        cost: None,
    },
    Row { label: "writes/s, 64 clients", cell: |_, size| rounded(size.writes.per_s()), cost: None },
    Row { label: "write p99, 64 clients", cell: |_, size| ms(size.writes.p99), cost: None },
    Row {
        label: "write p99 without a snapshot",
        cell: |_, size| ms(size.snapshot_cost.p99_without),
        cost: None,
    },
    Row {
        label: "write p99 during a snapshot",
        cell: |_, size| {
            let count = rounded(size.snapshot_cost.writes_during as f64);
            format!("{} (ratio {}, {count} writes)", ms(size.snapshot_cost.p99_during), round(ratio(size)))
        },
        cost: None,
    },
    Row {
        label: "watch latency, p50",
        cell: |_, size| ms(percentile(&size.watch_latencies, 50)),
        cost: None,
    },
    Row {
        label: "watch latency, p99",
        cell: |_, size| ms(percentile(&size.watch_latencies, 99)),
        cost: None,
    },
];

fn round(ratio: f64) -> String {
    format!("{ratio:.2}")
}

/// Prints the table, with the growth per shard.
pub(super) fn print(empty: Memory, sizes: &[Size]) {
    let shards: Vec<String> =
        sizes.iter().map(|size| format!("{} shards", rounded(size.shards as f64))).collect();
    let mut head = vec![""];
    head.extend(shards.iter().map(String::as_str));
    // For each pair of adjacent sizes: the cost per shard in the larger one, divided by that in the smaller one.
    let growth = sizes.windows(2);
    let growths: Vec<String> =
        (1..sizes.len()).map(|n| format!("cost per shard, {} / {}", shards[n], shards[n - 1])).collect();
    head.extend(growths.iter().map(String::as_str));
    let row = |row: &Row| {
        let cells = sizes.iter().map(|size| (row.cell)(empty, size));
        let grown = growth.clone().map(|pair| match row.cost {
            Some(cost) => {
                let each = |size: &Size| cost(empty, size) / size.shards as f64;
                round(each(&pair[1]) / each(&pair[0]))
            }
            None => String::new(),
        });
        [row.label.to_owned()].into_iter().chain(cells).chain(grown).collect::<Vec<String>>()
    };
    let rows: Vec<Vec<String>> = GROWING.iter().chain(CONSTANT).map(row).collect();
    table(
        &format!(
            "Scaling with 100 shards per data node, 3 copies and {} watchers. Memory is in addition to an empty cluster's: {} on the leader, {} on a follower",
            rounded(WATCH.watchers.count as f64),
            mib(empty.leader as f64),
            mib(empty.follower as f64)
        ),
        &head,
        &rows,
    );
    println!();
    for (size, name) in sizes.iter().zip(&shards) {
        print_ratio(&format!("write p99, during / without a snapshot, {name}"), ratio(size));
    }
}
