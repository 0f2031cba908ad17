//! Tests that health advises only what attached servers can do.

use ruvector_cluster_protocol::unstable::AttachedStorage;

use crate::engine::coordinator::tests::world::World;
use crate::engine::health::control_links::ControlLinks;
use crate::engine::health::targets::Targets;
use crate::engine::health::{backups, state};

#[test]
fn dead_holder_of_shared_storage_is_no_loss_of_data() {
    let mut world = World::founded(2, 1);
    world.attach("a", AttachedStorage::Shared);
    world.settle();
    world.kill("a");
    world.run_ms(6_000);
    let (metadata, view) = (&world.metadata, &world.leader_view);
    let leader_part = (Vec::new(), Targets::count(metadata, view));
    let health = state::assess(
        metadata,
        None,
        &[],
        &ControlLinks::default(),
        &view.heard_of,
        leader_part,
        world.now_ms,
    );
    let text = serde_json::to_string(&health).unwrap();
    assert!(
        text.contains("poll their sidecars") && text.contains("any server takes these shards over"),
        "{text}"
    );
    assert!(!text.contains("force-primary"), "{text}");
    assert_eq!(backups::summary(metadata), None);
}
