//! Tests of which kinds of data nodes a cluster admits.

use serde_json::json;

use super::collections::{Cluster, id, registration};
use crate::engine::metadata::{Command, RejectionCode, Replayed};

fn register(node: &str, kind: &str) -> Command {
    Command::Replayed(Replayed::RegisterKind {
        register: registration(node, &json!({})),
        named_only: false,
        kind: kind.to_owned(),
    })
}

#[test]
fn node_of_another_kind_is_refused_until_the_others_are_removed() {
    let mut cluster = Cluster::new();
    cluster.apply(register("a", "vectors")).unwrap();
    for cluster in [&mut Cluster::restored(&cluster), &mut cluster] {
        cluster.refuses_command(
            register("new", "text"),
            RejectionCode::Invalid,
            r#"a is registered as "vectors""#,
        );
    }
    cluster.apply(Command::DeleteNode { node: id("a"), if_match: None }).unwrap();
    cluster.apply(register("new", "text")).unwrap();
}

#[test]
fn stray_node_that_is_upgraded_first_locks_no_member_out() {
    let mut cluster = Cluster::new();
    for (node, kind) in [("b", "text"), ("a", "vectors"), ("a", "vectors"), ("new", "vectors")] {
        cluster.apply(register(node, kind)).unwrap();
    }
}

#[test]
fn only_a_node_without_copies_changes_its_kind() {
    let mut cluster = Cluster::new();
    cluster.apply(register("a", "mistyped")).unwrap();
    cluster.apply(register("a", "text")).unwrap();
    cluster.create_active("docs");
    cluster.refuses_command(register("a", "vectors"), RejectionCode::Invalid, r#"a is registered as "text""#);
}
