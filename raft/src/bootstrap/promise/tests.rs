use std::collections::BTreeMap;
use std::sync::Arc;

use ruvector_cluster_storage::{MemRows, OpenOptions, SimDisk, Storage};

use super::*;

/// Opens the bootstrap state of the node with Raft id 3.
async fn fresh(disk: &SimDisk) -> (BootstrapState, Storage) {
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
    let bootstrap = BootstrapState::open(3, settings, diff, identity, slots, 0xd).await;
    (bootstrap.unwrap(), storage)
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
    let (bootstrap, storage) = fresh(&disk).await;
    bootstrap.promise(proposal(1, "a")).await.unwrap();
    drop((bootstrap, storage));
    let (bootstrap, _storage) = fresh(&disk.crash(1)).await;
    assert!(matches!(bootstrap.promise(proposal(2, "b")).await, Err(PromiseError::Promised(1))));
    bootstrap.release(&release_for("a", None)).await;
    bootstrap.promise(proposal(1, "c")).await.unwrap();
    assert!(!bootstrap.adopt("a").await.unwrap(), "that proposal was withdrawn");
    assert!(bootstrap.adopt("c").await.unwrap());
    let refused = bootstrap.promise(proposal(1, "d")).await;
    assert!(matches!(refused, Err(PromiseError::Member(bound)) if bound == "c"));
}

/// Otherwise the node would hold the older promise, and not recognize the newer cluster when it starts.
#[tokio::test]
async fn late_older_proposal_does_not_replace_newer() {
    let (bootstrap, _storage) = fresh(&SimDisk::new()).await;
    bootstrap.promise(proposal(1, "newer")).await.unwrap();
    assert!(matches!(bootstrap.promise(proposal(1, "older")).await, Err(PromiseError::Promised(1))));
    assert!(bootstrap.adopt("newer").await.unwrap());
}

#[tokio::test]
async fn conflicting_flags_are_rejected_and_named() {
    let (bootstrap, _storage) = fresh(&SimDisk::new()).await;
    let other = Proposal { settings: Opaque(Bytes::from_static(b"65")), ..proposal(1, "a") };
    let refused = bootstrap.promise(other).await.unwrap_err();
    assert_eq!(refused.to_string(), "the flags disagree: num-shards 64 here, 65 there");
    assert_eq!(bootstrap.promised().await, None);
}

#[tokio::test(start_paused = true)]
async fn withdrawn_proposal_never_starts() {
    let (bootstrap, _storage) = fresh(&SimDisk::new()).await;
    let own = bootstrap.draft(members(&[4])).await.unwrap();
    assert!(!bootstrap.withdraw(&release_for(&own.cluster_id, None)).await, "it may still start");
    bootstrap.promise(proposal(1, "a")).await.unwrap();
    assert!(bootstrap.withdraw(&release_for(&own.cluster_id, None)).await);
    // This node is released, but other nodes may still hold promises to its old cluster id.
    bootstrap.release(&release_for("a", None)).await;
    let late = bootstrap.promise(own.clone()).await.unwrap_err();
    assert!(matches!(late, PromiseError::Withdrawn), "{late}");
    tokio::time::sleep(FIRST_BACKOFF).await;
    let next = bootstrap.draft(members(&[4])).await.unwrap();
    assert_ne!(next.cluster_id, own.cluster_id);
    bootstrap.promise(next).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn deadlocked_proposer_with_higher_id_backs_off() {
    let (bootstrap, _storage) = fresh(&SimDisk::new()).await;
    let first = bootstrap.draft(members(&[5])).await.unwrap();
    assert!(!bootstrap.withdraw(&release_for(&first.cluster_id, Some(4))).await);
    assert!(bootstrap.withdraw(&release_for(&first.cluster_id, Some(1))).await);
    assert_eq!(bootstrap.draft(members(&[5])).await, None, "the other one goes first");
    tokio::time::sleep(FIRST_BACKOFF).await;
    let second = bootstrap.draft(members(&[5])).await.unwrap();
    assert!(bootstrap.withdraw(&release_for(&second.cluster_id, Some(1))).await);
    tokio::time::sleep(FIRST_BACKOFF).await;
    assert_eq!(bootstrap.draft(members(&[5])).await, None, "the backoff doubles");
    tokio::time::sleep(FIRST_BACKOFF).await;
    let third = bootstrap.draft(members(&[5])).await.unwrap();
    bootstrap.promise(third.clone()).await.unwrap();
    assert!(!bootstrap.withdraw(&release_for(&third.cluster_id, Some(1))).await, "about to start");
    assert!(bootstrap.adopt(&third.cluster_id).await.unwrap());
    assert!(!bootstrap.withdraw(&release_for(&third.cluster_id, Some(1))).await, "started");
    assert!(bootstrap.withdraw(&release_for(&first.cluster_id, None)).await);
}

/// If the cluster id were reused with other members, the proposer would never release the node that it dropped.
#[tokio::test]
async fn node_dropped_from_proposal_is_released() {
    let (bootstrap, _storage) = fresh(&SimDisk::new()).await;
    let first = bootstrap.draft(members(&[5])).await.unwrap();
    let second = bootstrap.draft(members(&[4])).await.unwrap();
    assert_ne!(first.cluster_id, second.cluster_id);
    assert!(bootstrap.withdraw(&release_for(&first.cluster_id, None)).await);
    bootstrap.promise(second.clone()).await.unwrap();
    assert!(bootstrap.adopt(&second.cluster_id).await.unwrap());
    assert!(bootstrap.withdraw(&release_for(&first.cluster_id, None)).await);
}

#[tokio::test]
async fn proposer_that_joins_cluster_releases_promises() {
    let (bootstrap, _storage) = fresh(&SimDisk::new()).await;
    let own = bootstrap.draft(members(&[5])).await.unwrap();
    assert_eq!(bootstrap.begin_joining().await, None);
    bootstrap.join("z").await.unwrap();
    assert!(bootstrap.withdraw(&release_for(&own.cluster_id, None)).await);
    assert!(!bootstrap.withdraw(&release_for("z", None)).await);
}

/// Otherwise two clusters could share a member.
#[tokio::test]
async fn joining_and_promising_are_mutually_exclusive() {
    let (bootstrap, _storage) = fresh(&SimDisk::new()).await;
    bootstrap.promise(proposal(1, "a")).await.unwrap();
    assert_eq!(bootstrap.begin_joining().await.unwrap().cluster_id, "a");
    let (_, request) = bootstrap.release_request(true).await.unwrap();
    bootstrap.release(&request).await;
    assert_eq!(bootstrap.begin_joining().await, None);
    assert!(matches!(bootstrap.promise(proposal(1, "b")).await, Err(PromiseError::Joining)));
    bootstrap.stop_joining().await;
    bootstrap.promise(proposal(1, "b")).await.unwrap();
}

#[tokio::test]
async fn proposer_releases_node_that_found_running_cluster() {
    let (bootstrap, _storage) = fresh(&SimDisk::new()).await;
    let own = bootstrap.draft(members(&[5])).await.unwrap();
    assert!(
        bootstrap.withdraw(&ReleaseRequest { joining: true, ..release_for(&own.cluster_id, None) }).await
    );
    assert!(matches!(bootstrap.promise(own).await, Err(PromiseError::Withdrawn)));
}

#[tokio::test]
async fn released_node_can_promise_to_refused_proposer() {
    let (bootstrap, _storage) = fresh(&SimDisk::new()).await;
    bootstrap.promise(proposal(2, "b")).await.unwrap();
    assert!(bootstrap.promise(proposal(1, "a")).await.is_err());
    let (promise, request) = bootstrap.release_request(false).await.unwrap();
    assert_eq!((promise.proposer, &request), (2, &release_for("b", Some(1))));
    bootstrap.release(&release_for("earlier", None)).await;
    assert_eq!(bootstrap.promised().await.unwrap().cluster_id, "b", "that was about another proposal");
    bootstrap.release(&request).await;
    bootstrap.promise(proposal(1, "a")).await.unwrap();
}

#[tokio::test]
async fn crash_before_binding_withdraws_proposal() {
    let disk = SimDisk::new();
    let (bootstrap, storage) = fresh(&disk).await;
    let earlier = bootstrap.draft(members(&[5])).await.unwrap();
    bootstrap.promise(earlier.clone()).await.unwrap();
    drop((bootstrap, storage));
    let (bootstrap, _storage) = fresh(&disk.crash(1)).await;
    bootstrap.state.lock().await.draft = Draft::new(0xe);
    assert!(bootstrap.withdraw(&release_for(&earlier.cluster_id, None)).await);
}
