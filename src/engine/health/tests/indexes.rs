//! Advice about failing indexes.

use ruvector_cluster_protocol::hashing::hash_of_key;

use super::*;
use crate::engine::coordinator::tests::world::World;

/// Returns the finding for a shard whose two copies fail on these rows. An empty key stands for a working index.
fn finding_for(keys: [&str; 2]) -> Finding {
    let (mut world, names) = (World::founded(1, 2), ["d1", "d2"]);
    for name in names {
        world.join(name, "");
        world.indexes.insert(id(name), Vec::new());
    }
    world.settle();
    for (name, key) in names.into_iter().zip(keys) {
        if key.is_empty() {
            continue;
        }
        let detail = "no such file".to_owned();
        let trouble = &mut world.nodes.get_mut(&id(name)).unwrap().trouble;
        trouble.failing = vec![FailingCopy { shard: ShardId(0), cause: CopyFault::Index, detail }];
        trouble.failing_rows = vec![(ShardId(0), hash_of_key(key))];
    }
    world.run_ms(2_000);
    findings(&world.metadata, &world.leader_view)
        .into_iter()
        .find(|one| one.code == "copies_failing")
        .unwrap()
}

#[test]
fn deleting_a_row_is_suggested_only_if_every_copy_fails_on_it() {
    let cases = [
        (["", "a"], "fix the program on d2"),
        (["a", "b"], "Fix the program"),
        (["a", "a"], "delete that row"),
    ];
    for (keys, advice) in cases {
        let finding = finding_for(keys);
        assert!(finding.advice.contains(advice), "{finding:?}");
        assert_eq!(format!("{finding:?}").contains("delete"), keys == ["a", "a"], "{finding:?}");
    }
}
