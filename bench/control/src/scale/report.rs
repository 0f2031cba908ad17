//! Prints the table of all sizes, and how the cost per shard changes with the size.

use std::time::Duration;

use super::asked::WATCHERS;
use super::{Memory, Size};
use crate::figures::{ms, percentile, print_ratio, table, whole};

/// The rate that the share of a core is told for: a heartbeat a second of 10,000 data nodes.
const BEATS_PER_S: f64 = 10_000.0;

/// What a size is told by: its name, how it is written, and what grows with the number of shards, if anything.
struct Row {
    what: &'static str,
    told: fn(Memory, &Size) -> String,
    a_shard: Option<fn(Memory, &Size) -> f64>,
}

fn mib(bytes: f64) -> String {
    format!("{:.1} MiB", bytes / f64::from(1 << 20))
}

fn s(time: Duration) -> String {
    format!("{:.2} s", time.as_secs_f64())
}

fn beyond(of: u64, empty: u64) -> f64 {
    of.saturating_sub(empty) as f64
}

fn longest(times: &[Duration]) -> Duration {
    times.iter().max().copied().unwrap_or_default()
}

fn ratio(size: &Size) -> f64 {
    size.beside.p99_beside.as_secs_f64() / size.beside.p99_alone.as_secs_f64()
}

/// What grows with the number of shards.
const GROWING: &[Row] = &[
    Row {
        what: "data nodes registered and all shards assigned after",
        told: |_, size| s(size.assigned),
        a_shard: Some(|_, size| size.assigned.as_secs_f64()),
    },
    Row {
        what: "memory of the leader then, beyond an empty cluster's",
        told: |empty, size| {
            let bytes = beyond(size.memory.leader, empty.leader);
            format!("{}, {} bytes a shard", mib(bytes), whole(bytes / size.shards as f64))
        },
        a_shard: Some(|empty, size| beyond(size.memory.leader, empty.leader)),
    },
    Row {
        what: "memory of a follower then, beyond an empty cluster's",
        told: |empty, size| {
            let bytes = beyond(size.memory.follower, empty.follower);
            format!("{}, {} bytes a shard", mib(bytes), whole(bytes / size.shards as f64))
        },
        a_shard: Some(|empty, size| beyond(size.memory.follower, empty.follower)),
    },
    Row {
        what: "a killed follower answers up to date after",
        told: |_, size| s(size.restarted),
        a_shard: Some(|_, size| size.restarted.as_secs_f64()),
    },
    Row {
        what: "its memory then, beyond an empty cluster's",
        told: |empty, size| mib(beyond(size.restarted_bytes, empty.follower)),
        a_shard: Some(|empty, size| beyond(size.restarted_bytes, empty.follower)),
    },
    Row {
        what: "a new follower answers up to date after",
        told: |_, size| {
            format!("{}, by {}", s(size.installed.took), mib(size.installed.snapshot_bytes as f64))
        },
        a_shard: Some(|_, size| size.installed.took.as_secs_f64()),
    },
    Row {
        what: "a snapshot takes",
        told: |_, size| format!("{}, {}", s(longest(&size.beside.took)), mib(size.beside.bytes as f64)),
        a_shard: Some(|_, size| longest(&size.beside.took).as_secs_f64()),
    },
    Row {
        what: "GET /v1/map, first of a revision, packed",
        told: |_, size| format!("{}, {}", ms(size.map.first), mib(size.map.bytes as f64)),
        a_shard: Some(|_, size| size.map.first.as_secs_f64()),
    },
    Row {
        what: "again",
        told: |_, size| ms(size.map.again),
        a_shard: Some(|_, size| size.map.again.as_secs_f64()),
    },
    Row {
        what: "as it is",
        told: |_, size| format!("{}, {}", ms(size.map.plain), mib(size.map.plain_bytes as f64)),
        a_shard: Some(|_, size| size.map.plain.as_secs_f64()),
    },
];

/// What should not.
const STEADY: &[Row] = &[
    Row { what: "heartbeats a second at most", told: |_, size| whole(size.beats.per_s()), a_shard: None },
    Row {
        what: "the leader's CPU at 10,000 heartbeats a second",
        told: |_, size| format!("{:.0} % of a core", size.beat_cpu.as_secs_f64() * BEATS_PER_S * 100.0),
        a_shard: None,
    },
    Row {
        what: "writes a second at 64 connections",
        told: |_, size| whole(size.writes.per_s()),
        a_shard: None,
    },
    Row { what: "their p99", told: |_, size| ms(size.writes.p99), a_shard: None },
    Row { what: "p99 of writes, no snapshot", told: |_, size| ms(size.beside.p99_alone), a_shard: None },
    Row {
        what: "p99 of writes beside a snapshot",
        told: |_, size| {
            let count = whole(size.beside.writes_beside as f64);
            format!("{} ({} times, {count} writes)", ms(size.beside.p99_beside), round(ratio(size)))
        },
        a_shard: None,
    },
    Row {
        what: "watchers told of a change: p50",
        told: |_, size| ms(percentile(&size.told, 50)),
        a_shard: None,
    },
    Row {
        what: "watchers told of a change: p99",
        told: |_, size| ms(percentile(&size.told, 99)),
        a_shard: None,
    },
];

fn round(ratio: f64) -> String {
    format!("{ratio:.2}")
}

/// Prints the table, with the growth per shard.
pub(super) fn print(empty: Memory, sizes: &[Size]) {
    let shards: Vec<String> =
        sizes.iter().map(|size| format!("{} shards", whole(size.shards as f64))).collect();
    let mut head = vec![""];
    head.extend(shards.iter().map(String::as_str));
    // Of each two neighbours: what a shard costs in the larger one over what it costs in the smaller.
    let growth = sizes.windows(2);
    let growths: Vec<String> =
        (1..sizes.len()).map(|n| format!("a shard's, {} over {}", shards[n], shards[n - 1])).collect();
    head.extend(growths.iter().map(String::as_str));
    let row = |row: &Row| {
        let told = sizes.iter().map(|size| (row.told)(empty, size));
        let grown = growth.clone().map(|pair| match row.a_shard {
            Some(cost) => {
                let each = |size: &Size| cost(empty, size) / size.shards as f64;
                round(each(&pair[1]) / each(&pair[0]))
            }
            None => String::new(),
        });
        [row.what.to_owned()].into_iter().chain(told).chain(grown).collect::<Vec<String>>()
    };
    let rows: Vec<Vec<String>> = GROWING.iter().chain(STEADY).map(row).collect();
    table(
        &format!(
            "A state that grows, 100 shards a data node, 3 copies each, {} watchers; an empty cluster's leader has {}, its followers {}",
            whole(WATCHERS as f64),
            mib(empty.leader as f64),
            mib(empty.follower as f64)
        ),
        &head,
        &rows,
    );
    println!();
    for (size, name) in sizes.iter().zip(&shards) {
        print_ratio(&format!("p99 of writes during a snapshot, ratio to that without, {name}"), ratio(size));
    }
}
