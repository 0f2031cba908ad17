//! Tests of which kinds of data nodes a cluster admits.

use serde_json::json;

use super::collections::{Cluster, id, registration};
use crate::engine::metadata::collections::CollectionCommand;
use crate::engine::metadata::{Command, RejectionCode};

fn register(node: &str, kind: &str) -> CollectionCommand {
    CollectionCommand::RegisterKind {
        register: registration(node, &json!({})),
        named_only: false,
        kind: kind.to_owned(),
    }
}

#[test]
fn node_of_another_kind_is_refused_until_the_others_are_removed() {
    let mut cluster = Cluster::new();
    cluster.ok(register("a", "vectors"));
    for cluster in [&mut Cluster::restored(&cluster), &mut cluster] {
        cluster.refuses(register("new", "text"), RejectionCode::Invalid, r#"a is registered as "vectors""#);
    }
    cluster.apply(Command::DeleteNode { node: id("a"), if_match: None }).unwrap();
    cluster.ok(register("new", "text"));
}

#[test]
fn stray_node_that_is_upgraded_first_locks_no_member_out() {
    let mut cluster = Cluster::new();
    for (node, kind) in [("b", "text"), ("a", "vectors"), ("a", "vectors"), ("new", "vectors")] {
        cluster.ok(register(node, kind));
    }
}

#[test]
fn only_a_node_without_copies_changes_its_kind() {
    let mut cluster = Cluster::new();
    cluster.ok(register("a", "mistyped"));
    cluster.ok(register("a", "text"));
    cluster.create_active("docs");
    cluster.refuses(register("a", "vectors"), RejectionCode::Invalid, r#"a is registered as "text""#);
}
