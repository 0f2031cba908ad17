//! A collection's fault changes neither another collection's health nor its nodes' readiness, and its ids stay hidden.

use ruvector_cluster_protocol::wire::CollectionHealth;

use super::*;
use crate::engine::health::collections::assessment::{Assessor, narrow};
use crate::engine::health::redaction::{Redaction, Rendered, may_have_data};
use crate::engine::leader_view::Need;

impl Cluster {
    /// Sends a heartbeat with these fields. Returns the response's `shared_faults`.
    fn send(&mut self, node: &str, fields: Value) -> Vec<ShardId> {
        let mut beat = json!({"incarnation": 1, "installed_revision": self.state.revision(), "splits": {}, "collections": {}});
        beat.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        deliver(&self.state, &mut self.view, &id(node), serde_json::from_value(beat).unwrap(), NOW)
            .response
            .shared_faults
    }

    fn send_failing(&mut self, node: &str, shards: &[ShardId], cause: &str) -> Vec<ShardId> {
        let failing =
            shards.iter().map(|shard| json!({"shard": shard, "cause": cause, "detail": "KeyError: secret"}));
        self.send(node, json!({"trouble": {"failing": failing.collect::<Vec<_>>()}}))
    }

    fn health_of(&self, name: &str) -> CollectionHealth {
        Assessor::new(&self.state, &self.view).assess(&self.state.resolve_collection(name).unwrap())
    }

    #[track_caller]
    fn expect_of(&self, name: &str, status: HealthStatus, code: &str, part: &str) {
        let health = self.health_of(name);
        let has_reason = health.reasons.iter().any(|one| one.code == code && one.detail.contains(part));
        assert!(health.status == status && has_reason, "{health:#?}");
    }

    /// Returns what a token for `name` sees. Both the leader and a follower may filter a response.
    fn seen_by(&self, name: &str, mut json: Value) -> String {
        assert!(may_have_data(&json.to_string()), "{json}");
        let redaction = Redaction::new(&self.state, |asked| asked == name);
        redaction.apply(&mut json);
        let once = json.to_string();
        redaction.apply(&mut json);
        assert_eq!(json.to_string(), once);
        once
    }

    /// Returns the cluster's findings as they are rendered for a token for `name`, without the text filter.
    fn rendered_for(&self, name: &str, issues: Vec<Issue>) -> String {
        let mut json = json!(rendered(issues.clone()));
        Redaction::new(&self.state, |asked| asked == name)
            .render(&mut json, &Rendered { pointer: "", issues });
        json.to_string()
    }
}

#[test]
fn down_node_affects_only_the_collections_that_it_holds() {
    let mut cluster = Cluster::new();
    cluster.create_on("orders", &["d2"]);
    cluster.create_on("docs", &["d1", "d2"]);
    cluster.create_on("shop", &["d1"]);
    cluster.fail("d2");
    cluster.expect_of("orders", Unavailable, "shards_unavailable", "d2 is down");
    cluster.expect_of("docs", Degraded, "shards_degraded", "1 shard of docs");
    cluster.update("docs", SettingsChange { min_in_sync: Some(2.into()), ..SettingsChange::default() }, None);
    cluster.expect_of("docs", Unavailable, "below_min_in_sync", "d2 is down");

    let shop = cluster.state.resolve_collection("shop").unwrap();
    let report = narrow(&cluster.state, &shop, cluster.health(), Some(cluster.health_of("shop")));
    assert_eq!((report.status, report.reasons, report.shards.total), (Healthy, Vec::new(), 1));
    let under_older_leader = narrow(&cluster.state, &shop, cluster.health(), None);
    assert_eq!((under_older_leader.status, under_older_leader.collection), (Unavailable, None));
}

#[test]
fn collection_that_takes_no_requests_is_unavailable() {
    let mut cluster = Cluster::new();
    let shard = cluster.create("docs", 1, Rules::default());
    cluster.expect_of("docs", Unavailable, "collections_creating", "docs");
    cluster.expect_of("default", Unavailable, "shards_unassigned", "only named collections");
    cluster.drop_collection("docs");
    cluster.expect_of(&format!("@{shard}"), Unavailable, "collection_dropped", "was docs");
}

#[test]
fn fault_is_shared_once_every_holder_has_it_in_that_collection() {
    let mut cluster = Cluster::new();
    let (bad, good) = (cluster.create_on("bad", &["d1", "d2"]), cluster.create_on("good", &["d1", "d2"]));
    assert!(cluster.send_failing("d1", &[bad], "index").is_empty());
    cluster.expect_of("bad", Degraded, "copies_failing", "KeyError");
    assert_eq!(cluster.send_failing("d2", &[bad], "index"), [bad]);
    cluster.expect_of("bad", Unavailable, "shards_not_served", "KeyError");
    assert_eq!(cluster.health_of("good").status, Healthy);
    let targets = Targets::count(&cluster.state, &cluster.view).of_named;
    assert_eq!((targets[&CollectionId(bad.0)], targets[&CollectionId(good.0)]), (1, 3));

    assert_eq!(cluster.send_failing("d1", &[bad, good], "index"), [bad]);
    assert!(cluster.send_failing("d1", &[bad], "disk_full").is_empty());
    let error = json!({"collections": {"errors": [{"id": bad, "detail": "unknown metric"}]}});
    assert_eq!(cluster.send("d1", error.clone()), [bad]);
    cluster.send("d2", json!({}));
    assert!(cluster.send("d1", error).is_empty());
    cluster.expect_of("bad", Unavailable, "shards_not_served", "unknown metric");
}

#[test]
fn limited_token_sees_all_counts_but_only_its_own_ids() {
    let mut cluster = Cluster::new();
    let (staff, shop) = (cluster.create_on("staff", &["d1"]), cluster.create_on("shop", &["d1"]));
    let like_a_finding = format!("\"), 1 row of shard {shop} on d1 (ids: \"secret\\");
    let copies = json!([
        {"shard": staff, "lost_rows": 2, "lost_ids": [like_a_finding, "secret é"], "detail": "the row of \"secr"},
        {"shard": shop, "lost_rows": 1, "lost_ids": ["mine"]},
    ]);
    cluster.send("d1", json!({"integrity": {"copies": copies}}));
    cluster.expect_of("shop", Degraded, "rows_lost", "mine");
    assert!(!json!(cluster.health_of("shop")).to_string().contains("secr"));
    let storage = StorageReports::new(&cluster.state, &cluster.view);
    let findings = crate::engine::health::damage::findings(&cluster.state, &cluster.view, &storage, 0);
    let findings = json!(rendered(findings));
    assert!(cluster.seen_by("shop", findings.clone()).contains("2 rows of shard"));
    for json in [findings, copies] {
        let seen = cluster.seen_by("shop", json);
        assert!(seen.contains("mine") && !seen.contains("secr"), "{seen}");
    }
    let of_purged = json!({"shard": 99, "detail": "rows: 1; ids: \"secret\""});
    assert!(!cluster.seen_by("default", of_purged).contains("secret"));
}

#[test]
fn limited_token_sees_no_message_about_another_collection() {
    let mut cluster = Cluster::new();
    let staff = cluster.create_on("staff", &["d1"]);
    for cause in ["index", "store"] {
        cluster.send_failing("d1", &[staff], cause);
        let refusal = cluster.view.conditions(&cluster.state).refusal(&id("d1"), staff, Need::Serve);
        let sentence = refusal.unwrap().sentence();
        let migration = json!({"shard": staff, "error": sentence});
        let node = json!({"id": "d2", "stop": {"safe": false, "detail": sentence}});
        assert!(!cluster.seen_by("shop", node).contains("secret"));
        let collection = json!({"id": staff, "aliases": [], "health": cluster.health_of("staff")});
        for json in [json!(cluster.health()), migration, collection] {
            assert!(cluster.seen_by("staff", json.clone()).contains("secret"), "{json}");
            assert!(!cluster.seen_by("shop", json.clone()).contains("secret"), "{json}");
        }
    }
}

#[test]
fn findings_hide_what_they_quote_whatever_its_wording() {
    let mut cluster = Cluster::new();
    let staff = cluster.create_on("staff", &["d1"]);
    let shop = cluster.create_on("shop", &["d1"]);
    let said = json!([{"id": staff, "detail": "secret"}]);
    let copies = json!([
        {"shard": staff, "lost_rows": 1, "lost_ids": ["secret"], "found_files": 1, "detail": "secret"},
        {"shard": shop, "lost_rows": 1, "lost_ids": ["mine"]},
    ]);
    let failing = json!([{"shard": staff, "cause": "index", "detail": "secret"}]);
    cluster.send(
        "d1",
        json!({
            "integrity": {"copies": copies},
            "trouble": {"failing": failing},
            "collections": {"errors": said, "notices": said},
        }),
    );
    let issues = cluster.assess().issues;
    let quoting = issues.iter().filter(|issue| issue.detail.contains("secret"));
    let codes: Vec<&str> = quoting.map(|issue| issue.code.as_str()).collect();
    for code in ["collection_error", "copies_failing", "rows_lost", "files_damaged", "config_unsuitable"] {
        assert!(codes.contains(&code), "{code} is missing in {codes:?}");
    }
    let seen = cluster.rendered_for("shop", issues.clone());
    assert!(seen.contains("mine") && seen.contains(&format!("1 row of shard {staff}")), "{seen}");
    assert!(!seen.contains("secret"), "{seen}");
    let seen = cluster.rendered_for("staff", issues.clone());
    assert!(seen.contains("staff (d1: secret)") && !seen.contains("mine"), "{seen}");

    // An older leader sends only sentences.
    let mut from_older: Vec<Issue> = serde_json::from_value(json!(rendered(issues))).unwrap();
    from_older.retain(|issue| ["rows_lost", "copies_failing"].contains(&issue.code.as_str()));
    let seen = cluster.rendered_for("shop", from_older);
    assert!(seen.contains("mine") && !seen.contains("secret"), "{seen}");
}

#[test]
fn finding_whose_quotes_do_not_fit_is_hidden() {
    let quotes = json!([{"range": {"start": 2, "end": 99}, "owner": null, "kind": "data"}]);
    let issue = serde_json::from_value(json!({"code": "new", "detail": "secret", "quotes": quotes})).unwrap();
    assert!(!Cluster::new().rendered_for("shop", vec![issue]).contains("cret"));
}

#[test]
fn stored_sentence_of_a_past_fault_is_filtered() {
    let mut cluster = Cluster::new();
    let staff = cluster.create_on("staff", &["d1"]);
    for cause in ["index", "store"] {
        cluster.send_failing("d1", &[staff], cause);
        cluster.send("d1", json!({}));
        let obstacle = cluster.view.conditions(&cluster.state).obstacle(&id("d1"), staff, Need::Promote);
        let sentence = obstacle.unwrap().sentence();
        assert!(sentence.starts_with("recently") && sentence.contains("secret"), "{sentence}");
        assert!(!cluster.seen_by("shop", json!({"shard": staff, "error": sentence})).contains("secret"));
    }
}
