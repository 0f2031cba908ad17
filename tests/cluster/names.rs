//! Control nodes that address each other by host name, while name resolution fails.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use ruvector_cluster_protocol::resolve::Resolver;
use ruvector_cluster_raft::greet;
use ruvector_cluster_raft::http::HttpTransport;

use crate::support::{ControlCluster, DEADLINE};

#[tokio::test(flavor = "multi_thread")]
async fn a_control_node_is_reached_by_a_name_that_does_not_resolve_any_more() {
    let cluster = ControlCluster::start(1).await;
    let (is_up, was_queried) = (Arc::new(AtomicBool::new(true)), Arc::new(AtomicBool::new(false)));
    let (resolves, noted) = (is_up.clone(), was_queried.clone());
    let resolver = Resolver::asking(move |name| {
        noted.store(true, Ordering::Relaxed);
        let is_known = resolves.load(Ordering::Relaxed) && name == "n1.cluster";
        let found =
            if is_known { Ok(vec![[127, 0, 0, 1].into()]) } else { Err(io::Error::other("no name server")) };
        std::future::ready(found)
    });
    let named = cluster.addr(0).replace("127.0.0.1", "n1.cluster");
    for is_resolved in [true, false] {
        is_up.store(is_resolved, Ordering::Relaxed);
        // A new node has no open connection yet.
        let transport = HttpTransport::resolving(Arc::new(resolver.clone())).unwrap();
        let greeting = greet(&transport, &named, DEADLINE).await.unwrap();
        assert_eq!(greeting.member.name, "n1");
        assert!(was_queried.swap(false, Ordering::Relaxed), "the name server is queried first");
    }
}
