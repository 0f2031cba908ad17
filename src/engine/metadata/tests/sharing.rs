//! Tests that a command copies only the parts of the state that it changes. An entry that has the same address in two
//! states lies in a leaf that they share.

use ruvector_cluster_protocol::ids::ShardId;

use super::super::cow::CowMap;
use super::script::Runner;

const SHARDS: usize = 128;

/// Opens shards that `a` leads, with a replica on `b`.
fn opened() -> Runner {
    let mut runner = Runner::default();
    for line in [format!("found shards={SHARDS} rf=2").as_str(), "register a", "register b"] {
        runner.line(line);
    }
    for shard in (0..SHARDS).step_by(16) {
        runner.line(&format!("assign {shard} a b"));
        runner.line(&format!("report a {shard} set=a,b"));
    }
    runner
}

fn copied<V: Clone>(before: &CowMap<ShardId, V>, after: &CowMap<ShardId, V>) -> usize {
    before.iter().zip(after.iter()).filter(|((_, was), (_, now))| !std::ptr::eq(*was, *now)).count()
}

#[test]
fn verdict_copies_neither_shards_nor_roles() {
    let mut runner = opened();
    let before = runner.state.clone();
    runner.line("down a");
    assert_eq!((before.shard_counts().degraded, runner.state.shard_counts().degraded), (0, 8));
    assert_eq!(copied(&before.shards, &runner.state.shards), 0);
    for ((_, was), (_, now)) in before.holdings.iter().zip(runner.state.holdings.iter()) {
        assert_eq!(now.changed_after(before.revision()).len(), 8);
        assert_eq!(copied(&was.held, &now.held), 0);
    }
}

#[test]
fn failover_copies_one_leaf_of_shards_and_no_status() {
    let mut runner = opened();
    runner.line("down a");
    let before = runner.state.clone();
    runner.line("failover 48 b");
    assert_eq!(copied(&before.shards, &runner.state.shards), 32);
    assert_eq!(copied(&before.statuses, &runner.state.statuses), 0);
}
