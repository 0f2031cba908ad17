use futures::FutureExt;

use super::*;
use crate::engine::coordinator::tests::world::{World, id};

#[tokio::test(start_paused = true)]
async fn change_wakes_only_the_polls_of_the_nodes_that_it_affects() {
    let mut world = World::founded(4, 1);
    world.join("d1", "");
    world.join("d2", "");
    world.settle();
    let since = world.metadata.revision();
    let (publish, published) = watch::channel(Arc::new(world.metadata.clone()));
    let polls = AssignmentPolls::new(published);
    let shutdown = CancellationToken::new();
    let nodes = [id("d1"), id("d2")];
    let [mut first, mut second] = nodes.each_ref().map(|node| Box::pin(polls.wait(node, since, &shutdown)));
    assert!((&mut first).now_or_never().is_none() && (&mut second).now_or_never().is_none());

    world.join("d2", "");
    publish.send_replace(Arc::new(world.metadata.clone()));
    let limit = Duration::from_secs(60);
    assert!(tokio::time::timeout(limit, second).await.is_ok());
    assert!(tokio::time::timeout(limit, first).await.is_err());
    // A poll that arrives after the change doesn't wait for another.
    assert!(polls.wait(&nodes[1], since, &shutdown).now_or_never().is_some());
}

#[tokio::test]
async fn polls_that_were_given_up_do_not_accumulate() {
    let mut world = World::founded(4, 1);
    world.join("d1", "");
    let (_publish, published) = watch::channel(Arc::new(world.metadata.clone()));
    let polls = AssignmentPolls::new(published);
    for _ in 0..1_000 {
        assert!(polls.enter(&id("d1"), world.metadata.revision()).is_some());
    }
    assert!(lock(&polls.waiting).len() < 10);
}
