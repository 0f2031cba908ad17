use super::*;
use crate::bootstrap::Phase;
use crate::config::NodeConfig;
use crate::error::FatalError;
use crate::member::MemberRole;
use crate::membership::Seat;
use joint_change::is_joint;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_nodes_bootstrap_in_any_start_order() {
    for order in [[0, 1, 2], [2, 0, 1], [1, 2, 0]] {
        let mut cluster = Cluster::in_memory(3);
        cluster.start_all(&order).await;
        cluster.put("a", "1").await;
        cluster.converge("a", "1").await;
        let ids: Vec<_> = cluster.running().map(|(_, node)| node.cluster_id().unwrap()).collect();
        assert!(ids.windows(2).all(|pair| pair[0] == pair[1]));
        let members = cluster.node(0).members();
        assert_eq!(members.iter().filter(|member| member.role == MemberRole::Voter).count(), 3);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_nodes_bootstrap_over_sockets() {
    let mut cluster = Cluster::over_http(3);
    cluster.start_all(&[1, 0, 2]).await;
    cluster.put("a", "1").await;
    cluster.converge("a", "1").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_without_seeds_bootstraps_alone() {
    let mut cluster = Cluster::in_memory(1);
    cluster.adjust = |_, config| config.seeds.clear();
    cluster.start(0).await;
    cluster.put("a", "1").await;
    cluster.stop(0).await;
    cluster.start(0).await;
    assert_eq!(cluster.get(0, "a").await.as_deref(), Some("1"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bootstrap_waits_for_all_expected_nodes() {
    let mut cluster = Cluster::in_memory(3);
    cluster.start_all(&[0, 1]).await;
    eventually(
        "it says which nodes it waits for",
        async || matches!(&*cluster.node(0).phase().borrow(), Phase::Waiting { why, is_outside_cluster: false } if why.contains("7002")),
    )
    .await;
    assert!(cluster.running().all(|(_, node)| node.cluster_id().is_none()));
    cluster.start(2).await;
    cluster.put("a", "1").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn conflicting_flags_block_bootstrap_and_are_named() {
    let mut cluster = Cluster::in_memory(2);
    cluster.adjust = |at, config| {
        if at == 1 {
            config.bootstrap_settings = "65".into();
        }
    };
    cluster.start_all(&[0, 1]).await;
    eventually("the flag is named", async || {
        matches!(&*cluster.node(0).phase().borrow(), Phase::Waiting { why, is_outside_cluster: false }
            if why == "flags disagree with n1: num-shards is 64 here, 65 there")
    })
    .await;
    assert!(cluster.running().all(|(_, node)| node.cluster_id().is_none()));
}

/// Every node has only the first node as its seed, so none can discover all the others.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn single_seed_nodes_bootstrap_with_additional_addresses() {
    let mut cluster = Cluster::in_memory(3);
    cluster.adjust = |_, config| {
        config.seeds.truncate(1);
        config.bootstrap_expect = Some(3);
    };
    cluster.start_all(&[0, 1, 2]).await;
    eventually("the first says how many it found", async || {
        matches!(&*cluster.node(0).phase().borrow(), Phase::Waiting { why, is_outside_cluster: false } if why.starts_with("1 of 3"))
    })
    .await;
    let all: Vec<String> = (0..3).map(|at| cluster.client(at)).collect();
    for at in 0..3 {
        cluster.node(at).set_more_seeds(all.clone());
    }
    cluster.put("a", "1").await;
    cluster.converge("a", "1").await;
    let voters = cluster.node(0).members();
    assert_eq!(voters.iter().filter(|member| member.role == MemberRole::Voter).count(), 3);
}

/// There are two clusters, and each new node gets an additional address in the first.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn additional_addresses_are_used_only_if_no_seed_responds() {
    let mut cluster = Cluster::in_memory(4);
    cluster.adjust = |at, config| {
        let own = config.client_url.trim_start_matches("http://").to_owned();
        config.seeds = match at {
            0 | 1 => vec![own],
            2 => vec!["127.0.0.1:7001".to_owned()],
            _ => vec!["127.0.0.1:1".to_owned()],
        };
    };
    cluster.start_all(&[0, 1]).await;
    let bootstrapped = async |at: usize| cluster.node(at).cluster_id().is_some();
    eventually("both clusters are bootstrapped", async || bootstrapped(0).await && bootstrapped(1).await)
        .await;
    let first = cluster.client(0);
    cluster.start_all(&[2, 3]).await;
    for at in [2, 3] {
        cluster.node(at).set_more_seeds(vec![first.clone()]);
    }
    for (at, whose) in [(2, 1), (3, 0)] {
        eventually("it has joined", async || cluster.node(at).cluster_id().is_some()).await;
        assert_eq!(cluster.node(at).cluster_id(), cluster.node(whose).cluster_id(), "n{at}");
    }
}

async fn assert_one_cluster_is_bootstrapped(
    size: usize,
    order: &[usize],
    adjust: fn(usize, &mut NodeConfig),
) {
    for descending in [true, false] {
        for _ in 0..3 {
            let mut cluster = Cluster::in_memory(size);
            cluster.raft_id =
                if descending { |at| Some(100 - at as u64) } else { |at| Some(100 + at as u64) };
            cluster.adjust = adjust;
            cluster.start_all(order).await;
            cluster.put("a", "1").await;
            cluster.converge("a", "1").await;
            let ids: Vec<_> = cluster.running().map(|(_, node)| node.cluster_id()).collect();
            assert!(ids.iter().all(|id| id.is_some() && *id == ids[0]), "{ids:?}");
        }
    }
}

/// Two proposers can each hold a promise that the other needs, and must not deadlock.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn more_nodes_than_expected_bootstrap_one_cluster() {
    // No node has the fourth as a seed.
    assert_one_cluster_is_bootstrapped(3, &[3, 2, 1, 0], |_, config| {
        (config.bootstrap_expect, config.max_voters) = (Some(3), 3);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_expecting_different_sizes_bootstrap_one_cluster() {
    assert_one_cluster_is_bootstrapped(3, &[3, 2, 1, 0], |_, config| config.max_voters = 3).await;
}

/// Neither proposer is a member of the other's proposal.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn proposers_unknown_to_each_other_bootstrap_one_cluster() {
    assert_one_cluster_is_bootstrapped(4, &[0, 1, 2, 3], |at, config| {
        (config.bootstrap_expect, config.max_voters) = (Some(3), 3);
        if at < 2 {
            config.seeds.remove(1 - at);
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn seeds_of_two_clusters_are_refused_and_named() {
    let mut cluster = Cluster::in_memory(2);
    cluster.adjust = |at, config| {
        if at < 2 {
            config.seeds.clear();
        }
    };
    // Both clusters must exist before the third node starts. If it saw only one, it would join that.
    cluster.start_all(&[0, 1]).await;
    eventually("both clusters are bootstrapped", async || {
        [0, 1].iter().all(|at| cluster.node(*at).cluster_id().is_some())
    })
    .await;
    cluster.start(2).await;
    eventually("the phase reports it", async || {
        matches!(&*cluster.node(2).phase().borrow(), Phase::Waiting { why, is_outside_cluster: false }
            if why.starts_with("the seeds belong to different clusters"))
    })
    .await;
    assert_eq!(cluster.node(2).cluster_id(), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bootstrap_resumes_after_crash() {
    for seed in 0..6 {
        let mut cluster = Cluster::in_memory(3);
        cluster.start_all(&[0, 1, 2]).await;
        for step in 0..4 {
            tokio::time::sleep(std::time::Duration::from_millis(20 * seed % 7 + 10 * step)).await;
            let at = usize::try_from((seed + step) % 3).unwrap();
            cluster.crash(at, seed);
            cluster.start(at).await;
        }
        cluster.put("a", "1").await;
        cluster.converge("a", "1").await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fresh_node_joins_a_running_cluster_and_is_promoted() {
    let mut cluster = Cluster::in_memory(3);
    cluster.start_all(&[0, 1, 2]).await;
    cluster.put("a", "1").await;
    cluster.start(3).await;
    eventually("the fourth votes", async || {
        cluster.node(0).members().iter().filter(|member| member.role == MemberRole::Voter).count() == 4
    })
    .await;
    assert_eq!(cluster.get(3, "a").await.as_deref(), Some("1"));
    eventually("the phase reports it", async || *cluster.node(3).phase().borrow() == Phase::Running).await;
}

/// The node must try the other seeds, instead of asking the removed one forever.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fresh_node_joins_despite_removed_seed() {
    for removed in 0..3 {
        let mut cluster = Cluster::in_memory(3);
        cluster.raft_id = |at| Some(100 + at as u64);
        cluster.start_all(&[0, 1, 2]).await;
        cluster.put("a", "1").await;
        cluster.converge("a", "1").await;
        cluster.set_isolated(removed, true);
        let others: Vec<usize> = (0..3).filter(|at| *at != removed).collect();
        let gone = cluster.node(removed).raft_id();
        eventually("it is removed", async || {
            for at in &others {
                drop(cluster.node(*at).remove_member(gone).await);
            }
            others.iter().any(|at| cluster.node(*at).members().len() == 2)
        })
        .await;
        cluster.set_isolated(removed, false);
        cluster.start(3).await;
        eventually("it has joined", async || {
            *cluster.node(3).phase().borrow() == Phase::Running
                && cluster.get(3, "a").await.as_deref() == Some("1")
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn beyond_max_voters_a_node_stays_a_learner() {
    let mut cluster = Cluster::in_memory(3);
    cluster.adjust = |_, config| config.max_voters = 3;
    cluster.start_all(&[0, 1, 2]).await;
    cluster.put("a", "1").await;
    cluster.start(3).await;
    cluster.converge("a", "1").await;
    eventually("node 0 knows the fourth", async || cluster.node(0).members().len() == 4).await;
    let fourth = cluster.node(3).raft_id();
    let role =
        |member: &crate::member::Member| member.info.raft_id == fourth && member.role == MemberRole::Learner;
    assert!(cluster.node(0).members().iter().any(role));
}

/// Replaces a follower with a fourth node, which first joins in the role that `max_voters` allows.
async fn assert_voter_is_replaced(adjust: fn(usize, &mut NodeConfig), joined_as: MemberRole) {
    let mut cluster = Cluster::in_memory(3);
    cluster.adjust = adjust;
    cluster.start_all(&[0, 1, 2]).await;
    cluster.put("a", "1").await;
    cluster.start(3).await;
    let new = cluster.node(3).info();
    let role_of = |cluster: &Cluster, raft_id: u64| {
        let members = cluster.node(3).members();
        members.iter().find(|member| member.info.raft_id == raft_id).map(|member| member.role)
    };
    eventually("it has joined", async || role_of(&cluster, new.raft_id) == Some(joined_as)).await;
    let replaced = cluster.node((cluster.leader().await + 1) % 3).raft_id();
    // Retry, because the leader may change on a busy machine, and only one change can run at a time.
    eventually("the replacement is recorded", async || {
        let leader = cluster.leader().await;
        cluster.node(leader).add_member(new.clone(), 1, Seat::InsteadOf(replaced)).await.is_ok()
    })
    .await;
    eventually("the new node replaces the old voter", async || {
        role_of(&cluster, replaced).is_none() && role_of(&cluster, new.raft_id) == Some(MemberRole::Voter)
    })
    .await;
    cluster.put("a", "2").await;
    assert_eq!(cluster.get(3, "a").await.as_deref(), Some("2"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn learner_replaces_voter() {
    assert_voter_is_replaced(|_, config| config.max_voters = 3, MemberRole::Learner).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn promoted_voter_replaces_member_named_later() {
    assert_voter_is_replaced(|_, config| config.max_voters = 5, MemberRole::Voter).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wiped_node_cannot_reuse_name_until_old_member_is_removed() {
    let mut cluster = Cluster::in_memory(3);
    cluster.start_all(&[0, 1, 2]).await;
    cluster.put("a", "1").await;
    let old = cluster.node(2).raft_id();
    cluster.crash(2, 1);
    cluster.members.remove(&2);
    cluster.start(2).await;
    let FatalError::Refused(why) = cluster.node(2).fatal().await else { panic!("not refused") };
    assert!(why.contains("the name n2 is taken") && why.contains("DELETE /v1/members/n2"), "{why}");
    cluster.crash(2, 1);
    let leader = cluster.leader().await;
    cluster.node(leader).remove_member(old).await.unwrap();
    cluster.start(2).await;
    cluster.converge("a", "1").await;
}

#[tokio::test(start_paused = true)]
async fn wiped_majority_waits_outside_the_survivors_cluster() {
    for after_leader in [0, 1] {
        let (mut cluster, leader) = Cluster::with_default_timing(3).await;
        let survivor = (leader + after_leader) % 3;
        let cluster_id = cluster.node(survivor).cluster_id().unwrap();
        let wiped: Vec<usize> = (0..3).filter(|at| *at != survivor).collect();
        for at in &wiped {
            cluster.crash(*at, 1);
            cluster.members.remove(at);
        }
        cluster.start_all(&wiped).await;
        for at in wiped {
            eventually("the phase names the cluster and its survivor", async || {
                matches!(&*cluster.node(at).phase().borrow(), Phase::Waiting { why, is_outside_cluster: true }
                    if why.contains(&cluster_id) && why.contains(&cluster.client(survivor)))
            })
            .await;
            assert!(cluster.node(at).core.fatal.borrow().is_none());
        }
    }
}

/// Returns three nodes whose only seed is the first, which has lost its disk. No gossip gives it the others' addresses.
async fn cluster_with_wiped_seed(expect: Option<usize>) -> (Cluster, String) {
    let mut cluster = Cluster::in_memory(3);
    cluster.adjust = match expect {
        Some(_) => {
            |_, config| (config.bootstrap_expect, config.seeds) = (Some(3), config.seeds[..1].to_vec())
        }
        None => |_, config| config.seeds.truncate(1),
    };
    cluster.start_all(&[0, 1, 2]).await;
    let all: Vec<String> = (0..3).map(|at| cluster.client(at)).collect();
    cluster.running().for_each(|(_, node)| node.set_more_seeds(all.clone()));
    cluster.put("a", "1").await;
    // Wait for the third node's promotion to finish. During the joint change, the first two voters are both required.
    eventually("all vote", async || {
        [1, 2].map(|at| cluster.node(at)).iter().all(|node| {
            let voters = node.members().iter().filter(|member| member.role == MemberRole::Voter).count();
            voters == 3 && !is_joint(node)
        })
    })
    .await;
    let cluster_id = cluster.node(1).cluster_id().unwrap();
    cluster.stop(0).await;
    cluster.members.remove(&0);
    (cluster, cluster_id)
}

/// It must neither wait forever for other initial members nor bootstrap a second cluster alone.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wiped_seed_joins_announced_cluster() {
    for expect in [Some(3), None] {
        let (mut cluster, cluster_id) = cluster_with_wiped_seed(expect).await;
        let lost = cluster.node(1).members().into_iter().find(|member| member.info.name == "n0").unwrap();
        eventually("it is removed", async || {
            let leader = cluster.leader().await;
            cluster.node(leader).remove_member(lost.info.raft_id).await.is_ok()
        })
        .await;
        cluster.start(0).await;
        eventually("it belongs to a cluster", async || cluster.node(0).cluster_id().is_some()).await;
        assert_eq!(cluster.node(0).cluster_id(), Some(cluster_id), "expecting {expect:?}");
        cluster.put("b", "2").await;
        cluster.converge("b", "2").await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wiped_seed_still_in_membership_reports_remedy_and_waits() {
    for expect in [Some(3), None] {
        let (mut cluster, cluster_id) = cluster_with_wiped_seed(expect).await;
        cluster.start(0).await;
        eventually("the phase reports it", async || {
            matches!(&*cluster.node(0).phase().borrow(), Phase::Waiting { why, is_outside_cluster: true }
                if why.contains(&cluster_id) && why.contains("DELETE /v1/members/") && why.contains("--seeds"))
        })
        .await;
        assert_eq!(cluster.node(0).cluster_id(), None, "expecting {expect:?}");
    }
}

/// The wiped seed and two new nodes are enough to reach `bootstrap_expect`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_nodes_do_not_bootstrap_second_cluster_with_wiped_seed() {
    let (mut cluster, cluster_id) = cluster_with_wiped_seed(Some(3)).await;
    let lost = cluster.node(1).members().into_iter().find(|member| member.info.name == "n0").unwrap();
    eventually("it is removed", async || {
        let leader = cluster.leader().await;
        cluster.node(leader).remove_member(lost.info.raft_id).await.is_ok()
    })
    .await;
    let fresh = [0, 3, 4];
    cluster.start_all(&fresh).await;
    let addrs: Vec<String> = fresh.iter().map(|at| cluster.client(*at)).collect();
    fresh.iter().for_each(|at| cluster.node(*at).set_more_seeds(addrs.clone()));
    for at in fresh {
        eventually("it belongs to a cluster", async || cluster.node(at).cluster_id().is_some()).await;
        assert_eq!(cluster.node(at).cluster_id().as_ref(), Some(&cluster_id), "n{at}");
    }
}
