//! Tests of data nodes that register again after their removal, or with another store after their drain.

use ruvector_cluster_protocol::wire::Intent::{self, Drained, Draining, Schedulable};
use serde_json::json;

use super::collections::{Cluster, id, registration};
use super::script::Runner;
use crate::engine::metadata::removals::DrainNotice::{self, NewStore, Removed};
use crate::engine::metadata::removals::{MAX_REMOVED_STORES, RemovedStore};
use crate::engine::metadata::{Answer, Command, LogEntry, Register, Replayed, Wish, apply_log_entry};

const DAY_MS: u64 = 24 * 3_600_000;

fn remove(cluster: &mut Cluster, name: &str) {
    cluster.apply(Command::DeleteNode { node: id(name), if_match: None }).unwrap();
}

/// Returns a cluster from which `a` was removed. Its store has the id `a`.
fn without_a() -> Cluster {
    let mut cluster = Cluster::new();
    remove(&mut cluster, "a");
    cluster
}

fn wish(cluster: &mut Cluster, name: &str, wish: Wish) {
    cluster.apply(Command::SetIntent { node: id(name), if_match: None, wish }).unwrap();
}

fn register(cluster: &mut Cluster, name: &str, store: &str) -> (Intent, Option<DrainNotice>) {
    let lease_over_of = cluster.state.node(&id(name)).map(|row| row.incarnation);
    let request = Register { store_id: store.to_owned(), lease_over_of, ..registration(name, &json!({})) };
    let Ok(Answer::Registered { node }) = cluster.apply(Command::Replayed(Replayed::Register(request)))
    else {
        panic!("rejected")
    };
    (node.intent, cluster.state.facts(&node.id).unwrap().drain_notice)
}

#[test]
fn removed_store_is_drained_by_every_registration_command() {
    let (register, named_only) = (|| registration("a", &json!({})), false);
    for command in [
        Command::Replayed(Replayed::Register(register())),
        Command::Replayed(Replayed::RegisterCollections { register: register(), named_only }),
        Command::Replayed(Replayed::RegisterKind { register: register(), named_only, kind: "k".to_owned() }),
        Command::Replayed(Replayed::RegisterPartitions { register: register(), named_only, kind: None }),
    ] {
        let mut cluster = without_a();
        cluster.apply(command).unwrap();
        assert_eq!(cluster.state.node(&id("a")).unwrap().intent, Drained);
    }
}

#[test]
fn removed_store_is_remembered_for_a_day_under_any_name() {
    for (name, store, after_ms, expected) in [
        ("a", "a", DAY_MS - 1, (Drained, Some(Removed))),
        ("renamed", "a", 0, (Drained, Some(Removed))),
        ("a", "a", DAY_MS, (Schedulable, None)),
        ("a", "new", 0, (Schedulable, None)),
    ] {
        let mut cluster = without_a();
        cluster.now_ms += after_ms;
        assert_eq!(register(&mut cluster, name, store), expected, "{name} {store} {after_ms}");
    }
}

#[test]
fn returned_node_stays_drained_until_it_is_undrained() {
    let mut cluster = without_a();
    register(&mut cluster, "a", "a");
    cluster.now_ms += DAY_MS;
    assert_eq!(register(&mut cluster, "a", "a"), (Drained, Some(Removed)));
    remove(&mut cluster, "a");
    assert_eq!(register(&mut cluster, "a", "a"), (Drained, Some(Removed)));
    wish(&mut cluster, "a", Wish::EndDrain);
    assert_eq!(register(&mut cluster, "a", "a"), (Schedulable, None));
}

#[test]
fn drain_of_a_removed_store_follows_the_store_and_not_the_name() {
    let mut cluster = without_a();
    register(&mut cluster, "a", "a");
    assert_eq!(register(&mut cluster, "a", "new"), (Schedulable, None));
    let docs = cluster.create("docs");
    cluster
        .apply(Command::Replayed(Replayed::RegisterCollections {
            register: Register { store_id: "new".to_owned(), ..registration("a", &json!({})) },
            named_only: false,
        }))
        .unwrap();
    cluster.initialize(docs.0, "a");
    let lease_over_of = cluster.state.node(&id("a")).map(|row| row.incarnation);
    let register = Register { lease_over_of, accept_data_loss: true, ..registration("a", &json!({})) };
    cluster.apply(Command::Replayed(Replayed::RegisterCollections { register, named_only: false })).unwrap();
    assert_eq!(cluster.state.node(&id("a")).unwrap().intent, Draining, "it has a copy");
}

#[test]
fn store_id_that_nodes_share_counts_only_with_the_removed_name() {
    let mut cluster = Cluster::new();
    register(&mut cluster, "clone", "a");
    remove(&mut cluster, "a");
    assert_eq!(register(&mut cluster, "other", "a"), (Schedulable, None));
    assert_eq!(register(&mut cluster, "a", "a"), (Drained, Some(Removed)));
}

#[test]
fn restored_cluster_remembers_removals_and_notices() {
    let mut cluster = without_a();
    remove(&mut cluster, "b");
    register(&mut cluster, "b", "b");
    let mut restored = Cluster::restored(&cluster);
    restored.now_ms = cluster.now_ms;
    assert_eq!(register(&mut restored, "b", "b"), (Drained, Some(Removed)));
    assert_eq!(register(&mut restored, "a", "a"), (Draining, Some(Removed)), "it may have the newest copies");
}

#[test]
fn drained_name_with_a_new_store_has_a_notice_until_an_operator_decides() {
    for (decision, intent) in [(Wish::Drain, Draining), (Wish::EndDrain, Schedulable)] {
        let mut cluster = Cluster::new();
        wish(&mut cluster, "a", Wish::Drain);
        assert_eq!(register(&mut cluster, "a", "a"), (Draining, None));
        assert_eq!(register(&mut cluster, "a", "new"), (Draining, Some(NewStore)));
        wish(&mut cluster, "a", decision);
        assert_eq!(register(&mut cluster, "a", "new"), (intent, None));
    }
}

#[test]
fn removal_of_a_down_node_is_remembered_from_version_11() {
    for (version, intent) in [("version 10", Schedulable), ("version 11", Drained)] {
        let mut runner = Runner::default();
        for line in [version, "found shards=1 rf=1", "register a", "down a", "delete a", "register a"] {
            runner.line(line);
        }
        assert_eq!(runner.state.node(&id("a")).unwrap().intent, intent);
    }
}

#[test]
fn removed_stores_are_bounded_and_expire() {
    let mut state = Cluster::new().state;
    let removed = |n: usize| {
        (format!("s{n}"), RemovedStore { node: id("x"), at_ms: n.min(1) as u64, has_brought: false })
    };
    state.tables.removed_stores.fill((0..MAX_REMOVED_STORES).map(removed));
    for (name, now_ms, left) in [("a", 2_000, MAX_REMOVED_STORES), ("b", DAY_MS + 1, 2)] {
        let entry = LogEntry::new("client", None, Command::DeleteNode { node: id(name), if_match: None });
        apply_log_entry(&mut state, now_ms, now_ms, &entry).outcome.result.unwrap();
        let stores = &state.tables.removed_stores;
        assert_eq!((stores.len(), stores.contains(&"s0".to_owned())), (left, false));
    }
}
