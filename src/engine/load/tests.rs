use super::*;

const BEAT_MS: u64 = 1_000;

/// A node that is the primary of one shard, and reports its reads every second.
struct OneNode {
    node: NodeLoad,
    now_ms: u64,
}

impl OneNode {
    fn new() -> Self {
        let mut one_node = Self { node: NodeLoad::default(), now_ms: 5 };
        one_node.node.begin(one_node.now_ms);
        one_node
    }

    fn report(&mut self, reads: u64, beats: u64) -> Rate {
        for _ in 0..beats {
            self.now_ms += BEAT_MS;
            let span = self.node.begin(self.now_ms);
            let rates = ShardRates { shard: ShardId(7), reads: Thousandths(reads), writes: Thousandths(0) };
            if !rates.is_zero() || self.node.shards.contains_key(&ShardId(7)) {
                self.node.take_in(&rates, span);
            }
        }
        self.node.shards.get(&ShardId(7)).map(|load| load.reads).unwrap_or_default()
    }
}

#[test]
fn a_steady_rate_is_known_from_the_second_heartbeat_on() {
    let mut one_node = OneNode::new();
    for _ in 0..200 {
        assert_eq!(one_node.report(100_000, 1), Rate { short: 100_000, long: 100_000 });
    }
}

#[test]
fn rise_follows_the_long_window_and_fall_the_short_one() {
    let mut one_node = OneNode::new();
    one_node.report(100_000, 120);
    let rate = one_node.report(1_000_000, 10);
    // After one window, the average has covered 1 - 1/e of the rise.
    assert!((640_000..680_000).contains(&rate.short), "{rate:?}");
    assert_eq!(rate.sure(), u64::from(rate.long));
    assert!((220_000..250_000).contains(&rate.long), "{rate:?}");
    one_node.report(1_000_000, 120);
    let rate = one_node.report(100_000, 10);
    assert_eq!(rate.sure(), u64::from(rate.short));
    assert!((410_000..460_000).contains(&rate.short), "{rate:?}");
}

#[test]
fn a_shard_that_falls_idle_is_forgotten_once_both_windows_are_empty() {
    let mut one_node = OneNode::new();
    one_node.report(5_000, 30);
    assert_eq!(one_node.report(0, 600), Rate::default());
    assert!(one_node.node.shards.is_empty());
}

#[test]
fn load_of_an_idle_shard_rises_at_the_normal_rate() {
    let mut one_node = OneNode::new();
    one_node.report(0, 120);
    let rate = one_node.report(600_000, 1);
    assert!(rate.long < 10_000 && rate.short < 60_000, "{rate:?}");
}

#[test]
fn heartbeat_after_silence_covers_at_most_the_short_window() {
    let mut one_node = OneNode::new();
    one_node.report(100_000, 60);
    one_node.now_ms += 10 * LONG_MS;
    let rate = one_node.report(1_000_000, 1);
    assert!((540_000..560_000).contains(&rate.short), "{rate:?}");
}

#[test]
fn huge_rates_saturate() {
    let mut one_node = OneNode::new();
    assert_eq!(one_node.report(u64::MAX, 3), Rate { short: u32::MAX, long: u32::MAX });
}

#[test]
fn new_primary_inherits_the_averages() {
    let mut old = OneNode::new();
    let before = old.report(500_000, 100);
    let mut new = OneNode::new();
    new.report(0, 100);
    let fresh = new.report(500_000, 1);
    assert!(fresh.sure() < before.sure() / 10);
    new.node.inherit(ShardId(7), old.node.shards[&ShardId(7)]);
    assert_eq!(new.report(500_000, 10), before);
}

#[test]
fn balancing_needs_sustained_imbalance_and_runs_until_done() {
    let mut watch = LoadWatch::default();
    for second in 0..SUSTAINED_MS / 1_000 {
        assert!(!watch.may_level(second * 1_000), "at {second}");
        watch = watch.seen(true, second * 1_000);
    }
    assert!(watch.may_level(SUSTAINED_MS));
    watch = watch.seen(true, SUSTAINED_MS);
    assert!(watch.may_level(SUSTAINED_MS + 1_000));
    assert!(!watch.may_level(SUSTAINED_MS + BREAK_MS + 1), "nobody looked for so long");
    watch = watch.seen(false, SUSTAINED_MS + 1_000);
    assert!(!watch.may_level(SUSTAINED_MS + 2_000));
    // An observation after a gap restarts the timer.
    watch = watch.seen(true, 1_000_000);
    watch = watch.seen(true, 1_000_000 + SUSTAINED_MS);
    assert!(!watch.may_level(1_000_000 + SUSTAINED_MS));
}

/// Returns the averages after one second with 10 reads and 4 writes, where `searches` of the reads took `us_per_s`.
fn timed(searches: u64, us_per_s: u64) -> ShardLoad {
    let (mut node, shard) = (NodeLoad::default(), ShardId(7));
    let rates = ShardRates { shard, reads: Thousandths(10_000), writes: Thousandths(4_000) };
    let time = SearchTime::new(shard, Thousandths(searches * 1_000), us_per_s);
    node.take_in_timed(&rates, Some(&time), (BEAT_MS, 0));
    node.shards[&shard]
}

#[test]
fn searches_count_by_their_time_and_other_requests_by_a_fixed_cost() {
    for (name, searches, us_per_s, expected_us) in [
        ("no search", 0, 0, 10 * READ_US),
        ("costly searches", 3, 50_000, 50_000 + 7 * READ_US),
        ("a search costs at least a read", 3, 1, 10 * READ_US),
        ("searches that were not served", 12, 50_000, 50_000),
        ("saturated", 3, u64::MAX, u64::from(u32::MAX)),
    ] {
        let load = timed(searches, us_per_s);
        assert_eq!(load.time_us(), (expected_us, 4 * WRITE_US), "{name}");
        assert_eq!(load.reads.sure(), 10_000, "{name}");
    }
}

#[test]
fn new_primary_inherits_the_time_of_searches() {
    let mut successor = NodeLoad::default();
    successor.inherit(ShardId(7), timed(0, 0));
    successor.inherit(ShardId(7), timed(10, 50_000));
    assert_eq!(successor.shards[&ShardId(7)].time_us().0, 50_000);
}
