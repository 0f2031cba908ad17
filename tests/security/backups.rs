//! The backup commands with each role, and with tokens that are limited to an alias.

use serde_json::Value;

use crate::security::world::World;
use crate::support::kind::{Kind, keys};

#[tokio::test(flavor = "multi_thread")]
async fn tokens_for_an_alias_back_up_and_restore_only_its_collection() {
    let (kind, world) = (Kind::VectorNode, World::start(1, 1).await);
    let admin = world.data(0, &world.holder("admin"));
    for name in ["docs-v1", "secret"] {
        world.run(&format!("collections create {name} --dimensions 4")).await.ok();
        kind.write(&admin, name, &keys(0..20), name).await;
    }
    world.run("aliases create docs docs-v1").await.ok();
    for role in ["reader", "writer"] {
        let holder = world.create(role, &format!("{role} --collections docs")).await;
        assert_eq!(kind.count(&world.data(0, &holder), "docs").await, 20);
    }
    let run = async |code: i32, token: &str, verb: &str, target: &str, options: &str| {
        let (url, access) = (world.nodes[0].addr(), world.file(&format!("{token}.json")));
        kind.run(
            code,
            verb,
            &world.file(target),
            &format!("--url {url} --access {} {options}", access.display()),
        )
        .await
    };
    let is_recorded = async |name: &str| {
        let collection: Value = world.cluster.any().get_as(&format!("/v1/collections/{name}")).await.unwrap();
        collection["last_backup_at"].is_string()
    };

    run(0, "reader", "backup", "own", "--collection docs").await;
    let output = run(1, "reader", "backup", "foreign", "--collection secret").await;
    assert!(output.contains("limited to these collections: docs"), "{output}");
    assert_eq!((is_recorded("docs").await, is_recorded("secret").await), (true, false));
    run(0, "admin", "backup", "all", "").await;
    assert!(world.file("all/control.snapshot").exists() && !world.file("own/control.snapshot").exists());

    let rows = kind.read_all(&admin, "docs").await;
    for (name, token) in [("docs", "reader"), ("secret", "writer")] {
        kind.delete(&admin, name, &keys(0..5)).await;
        run(1, token, "restore", "all", &format!("--missing --collection {name}")).await;
        assert_eq!(kind.count(&admin, name).await, 15);
    }
    run(0, "writer", "restore", "own", "--missing --collection docs").await;
    assert_eq!(kind.read_all(&admin, "docs").await, rows);
}
