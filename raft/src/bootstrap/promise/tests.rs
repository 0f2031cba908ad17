use std::collections::BTreeMap;
use std::sync::Arc;

use ruvector_cluster_storage::{MemRows, OpenOptions, SimDisk, Storage};

use super::*;

/// Opens the bootstrap state of the node with Raft id 3.
async fn fresh(disk: &SimDisk) -> (Founding, Storage) {
    let options = OpenOptions { raft_id: Some(3), ..OpenOptions::new("n3") };
    let storage = Storage::open(Arc::new(disk.clone()), Arc::new(MemRows::new()), options).await.unwrap();
    let diff: SettingsDiff =
        Arc::new(
            |mine, theirs| {
                if mine == theirs { Vec::new() } else { vec!["num-shards 64 here, 65 there".to_owned()] }
            },
        );
    let settings = Bytes::from_static(b"64");
    let (identity, slots) = (storage.identity.clone(), storage.promise.clone());
    let founding = Founding::open(3, settings, diff, identity, slots, 0xd).await;
    (founding.unwrap(), storage)
}

fn members(others: &[u64]) -> BTreeMap<u64, Peer> {
    others.iter().chain(&[3]).map(|id| (*id, Peer::default())).collect()
}

fn proposal(proposer: u64, cluster_id: &str) -> Proposal {
    Proposal {
        cluster_id: cluster_id.to_owned(),
        proposer,
        members: members(&[proposer]),
        settings: Opaque(Bytes::from_static(b"64")),
    }
}

fn release_for(cluster_id: &str, rival: Option<u64>) -> ReleaseRequest {
    ReleaseRequest { cluster_id: cluster_id.to_owned(), rival, joining: false }
}

#[tokio::test]
async fn promise_survives_crash_until_released() {
    let disk = SimDisk::new();
    let (founding, storage) = fresh(&disk).await;
    founding.promise(proposal(1, "a")).await.unwrap();
    drop((founding, storage));
    let (founding, _storage) = fresh(&disk.crash(1)).await;
    assert!(matches!(founding.promise(proposal(2, "b")).await, Err(PromiseError::Promised(1))));
    founding.release(&release_for("a", None)).await;
    founding.promise(proposal(1, "c")).await.unwrap();
    assert!(!founding.adopt("a").await.unwrap(), "that one was given up");
    assert!(founding.adopt("c").await.unwrap());
    let refused = founding.promise(proposal(1, "d")).await;
    assert!(matches!(refused, Err(PromiseError::Member(bound)) if bound == "c"));
}

/// Otherwise the node would hold the older promise, and not recognize the newer cluster when it starts.
#[tokio::test]
async fn late_older_proposal_does_not_replace_newer() {
    let (founding, _storage) = fresh(&SimDisk::new()).await;
    founding.promise(proposal(1, "newer")).await.unwrap();
    assert!(matches!(founding.promise(proposal(1, "older")).await, Err(PromiseError::Promised(1))));
    assert!(founding.adopt("newer").await.unwrap());
}

#[tokio::test]
async fn conflicting_flags_are_rejected_and_named() {
    let (founding, _storage) = fresh(&SimDisk::new()).await;
    let other = Proposal { settings: Opaque(Bytes::from_static(b"65")), ..proposal(1, "a") };
    let refused = founding.promise(other).await.unwrap_err();
    assert_eq!(refused.to_string(), "its flags disagree: num-shards 64 here, 65 there");
    assert_eq!(founding.promised().await, None);
}

#[tokio::test(start_paused = true)]
async fn withdrawn_proposal_never_starts() {
    let (founding, _storage) = fresh(&SimDisk::new()).await;
    let own = founding.draft(members(&[4])).await.unwrap();
    assert!(!founding.give_up(&release_for(&own.cluster_id, None)).await, "it may still start");
    founding.promise(proposal(1, "a")).await.unwrap();
    assert!(founding.give_up(&release_for(&own.cluster_id, None)).await);
    // This node is released, but other nodes may still hold promises to its old cluster id.
    founding.release(&release_for("a", None)).await;
    let late = founding.promise(own.clone()).await.unwrap_err();
    assert!(matches!(late, PromiseError::GivenUp), "{late}");
    tokio::time::sleep(FIRST_YIELD).await;
    let next = founding.draft(members(&[4])).await.unwrap();
    assert_ne!(next.cluster_id, own.cluster_id);
    founding.promise(next).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn deadlocked_proposer_with_higher_id_backs_off() {
    let (founding, _storage) = fresh(&SimDisk::new()).await;
    let first = founding.draft(members(&[5])).await.unwrap();
    assert!(!founding.give_up(&release_for(&first.cluster_id, Some(4))).await);
    assert!(founding.give_up(&release_for(&first.cluster_id, Some(1))).await);
    assert_eq!(founding.draft(members(&[5])).await, None, "the other one goes first");
    tokio::time::sleep(FIRST_YIELD).await;
    let second = founding.draft(members(&[5])).await.unwrap();
    assert!(founding.give_up(&release_for(&second.cluster_id, Some(1))).await);
    tokio::time::sleep(FIRST_YIELD).await;
    assert_eq!(founding.draft(members(&[5])).await, None, "for longer, as a slow one may need");
    tokio::time::sleep(FIRST_YIELD).await;
    let third = founding.draft(members(&[5])).await.unwrap();
    founding.promise(third.clone()).await.unwrap();
    assert!(!founding.give_up(&release_for(&third.cluster_id, Some(1))).await, "about to start");
    assert!(founding.adopt(&third.cluster_id).await.unwrap());
    assert!(!founding.give_up(&release_for(&third.cluster_id, Some(1))).await, "started");
    assert!(founding.give_up(&release_for(&first.cluster_id, None)).await);
}

/// If the cluster id were reused with other members, the proposer would never release the node that it dropped.
#[tokio::test]
async fn node_dropped_from_proposal_is_released() {
    let (founding, _storage) = fresh(&SimDisk::new()).await;
    let first = founding.draft(members(&[5])).await.unwrap();
    let second = founding.draft(members(&[4])).await.unwrap();
    assert_ne!(first.cluster_id, second.cluster_id);
    assert!(founding.give_up(&release_for(&first.cluster_id, None)).await);
    founding.promise(second.clone()).await.unwrap();
    assert!(founding.adopt(&second.cluster_id).await.unwrap());
    assert!(founding.give_up(&release_for(&first.cluster_id, None)).await);
}

#[tokio::test]
async fn proposer_that_joins_cluster_releases_promises() {
    let (founding, _storage) = fresh(&SimDisk::new()).await;
    let own = founding.draft(members(&[5])).await.unwrap();
    assert_eq!(founding.begin_joining().await, None);
    founding.join("z").await.unwrap();
    assert!(founding.give_up(&release_for(&own.cluster_id, None)).await);
    assert!(!founding.give_up(&release_for("z", None)).await);
}

/// Otherwise two clusters could share a member.
#[tokio::test]
async fn joining_and_promising_are_mutually_exclusive() {
    let (founding, _storage) = fresh(&SimDisk::new()).await;
    founding.promise(proposal(1, "a")).await.unwrap();
    assert_eq!(founding.begin_joining().await.unwrap().cluster_id, "a");
    let (_, request) = founding.release_request(true).await.unwrap();
    founding.release(&request).await;
    assert_eq!(founding.begin_joining().await, None);
    assert!(matches!(founding.promise(proposal(1, "b")).await, Err(PromiseError::Joining)));
    founding.stop_joining().await;
    founding.promise(proposal(1, "b")).await.unwrap();
}

#[tokio::test]
async fn proposer_releases_node_that_found_running_cluster() {
    let (founding, _storage) = fresh(&SimDisk::new()).await;
    let own = founding.draft(members(&[5])).await.unwrap();
    assert!(founding.give_up(&ReleaseRequest { joining: true, ..release_for(&own.cluster_id, None) }).await);
    assert!(matches!(founding.promise(own).await, Err(PromiseError::GivenUp)));
}

#[tokio::test]
async fn released_node_can_promise_to_refused_proposer() {
    let (founding, _storage) = fresh(&SimDisk::new()).await;
    founding.promise(proposal(2, "b")).await.unwrap();
    assert!(founding.promise(proposal(1, "a")).await.is_err());
    let (promise, request) = founding.release_request(false).await.unwrap();
    assert_eq!((promise.proposer, &request), (2, &release_for("b", Some(1))));
    founding.release(&release_for("earlier", None)).await;
    assert_eq!(founding.promised().await.unwrap().cluster_id, "b", "that was about another proposal");
    founding.release(&request).await;
    founding.promise(proposal(1, "a")).await.unwrap();
}

#[tokio::test]
async fn crash_before_binding_withdraws_proposal() {
    let disk = SimDisk::new();
    let (founding, storage) = fresh(&disk).await;
    let earlier = founding.draft(members(&[5])).await.unwrap();
    founding.promise(earlier.clone()).await.unwrap();
    drop((founding, storage));
    let (founding, _storage) = fresh(&disk.crash(1)).await;
    founding.state.lock().await.draft = Draft::new(0xe);
    assert!(founding.give_up(&release_for(&earlier.cluster_id, None)).await);
}
