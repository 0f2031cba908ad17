//! The command version that all control nodes support.

use std::sync::Arc;

use super::*;
use crate::config::NodeConfig;
use crate::error::{FatalError, MembershipError};
use crate::member::Greeting;
use crate::membership::Seat;

/// Gives all nodes but the last a newer command version.
fn last_is_older(at: usize, config: &mut NodeConfig) {
    config.command_version = if at == 2 { 1 } else { 2 };
}

fn all_are_new(_: usize, config: &mut NodeConfig) {
    config.command_version = 2;
}

/// Returns the members' versions as node 0 sees them, in the order of their names.
async fn supported(cluster: &Cluster) -> Vec<Option<u32>> {
    let mut members = cluster.node(0).member_versions().await;
    members.sort_by(|a, b| a.name.cmp(&b.name));
    members.into_iter().map(|member| member.supported).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn command_version_rises_once_all_members_are_upgraded() {
    let mut cluster = Cluster::in_memory(3);
    cluster.adjust = last_is_older;
    cluster.start_all(&[0, 1, 2]).await;
    cluster.put("a", "1").await;
    eventually("node 0 knows the members", async || cluster.node(0).members().len() == 3).await;
    assert_eq!(supported(&cluster).await, [Some(2), Some(2), Some(1)]);
    cluster.stop(2).await;
    assert_eq!(supported(&cluster).await, [Some(2), Some(2), None]);
    cluster.adjust = all_are_new;
    cluster.start(2).await;
    eventually("all know it", async || supported(&cluster).await == [Some(2); 3]).await;
}

/// Otherwise it would become a member, and stop at the first unknown command.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_node_with_old_command_version_is_rejected() {
    let mut cluster = Cluster::in_memory(3);
    cluster.adjust = |at, config| {
        last_is_older(at, config);
        config.version_in_force = Arc::new(|| 2);
        config.bootstrap_expect = Some(2);
    };
    cluster.start_all(&[0, 1]).await;
    cluster.put("a", "1").await;
    cluster.start(2).await;
    let FatalError::Refused(why) = cluster.node(2).fatal().await else { panic!("not refused") };
    assert!(why.contains("`command_version` (GET /version) is at least 2"), "{why}");
    assert_eq!(cluster.node(0).members().len(), 2);
    // A member that an operator adds is checked too.
    let member = cluster.node(2).core.info();
    let newcomer = Greeting { member, cluster_id: None, command_version: 1 };
    assert!(cluster.node(0).check_newcomer(&newcomer).is_err());
    let leader = cluster.leader().await;
    let added = cluster.node(leader).add_member(newcomer.member, 1, Seat::Learner).await;
    assert!(matches!(added, Err(MembershipError::Outdated { .. })), "{added:?}");
}
