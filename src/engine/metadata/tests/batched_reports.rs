//! Tests of the invariant checks on a command with several reports about one shard.

use ruvector_cluster_protocol::ids::{Epoch, NodeId, ShardId};
use ruvector_cluster_protocol::wire::{InSyncMember, InSyncProposal, Report};

use super::super::check::check_step;
use super::super::command::Command;
use super::script::Runner;

#[test]
fn copy_that_one_report_admits_may_be_promoted_by_the_next() {
    let mut runner = Runner::default();
    for line in ["found shards=1 rf=2", "register a", "register b", "assign 0 a b", "report a 0 set=a"] {
        runner.line(line);
    }
    let before = runner.state.clone();
    runner.line("report a 0 set=a,b");
    runner.line("report a 0 lost");

    let [a, b] = ["a", "b"].map(|name| {
        let node = NodeId::new(name).unwrap();
        InSyncMember { incarnation: before.node(&node).unwrap().incarnation, node }
    });
    let (mut admit, mut lose) = (Report::new(ShardId(0), Epoch(1)), Report::new(ShardId(0), Epoch(1)));
    let if_version = before.shard(ShardId(0)).unwrap().in_sync_version;
    admit.in_sync_set = Some(InSyncProposal { if_version, members: vec![a.clone(), b] });
    lose.lost = true;
    let violated = |reports: Vec<Report>| -> Vec<u8> {
        let command = Command::Reports { node: a.node.clone(), incarnation: a.incarnation, reports };
        check_step(&before, &runner.state, &command).iter().map(|violation| violation.number).collect()
    };
    assert!(violated(vec![admit.clone(), lose.clone()]).is_empty());
    assert_eq!(violated(vec![lose.clone(), admit]), [13, 14]);
    assert_eq!(violated(vec![lose]), [13, 14]);
}
