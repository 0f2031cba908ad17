//! Two clients that never pause. One writes and reads at the control nodes in turn, and the other at the data nodes.

use ruvector_cluster_security::{Credentials, NodeKind};
use ruvector_cluster_witness::balancer::{Balancer, Operation, Retry};
use ruvector_cluster_witness::requests::Kind;
use ruvector_cluster_witness::workload::{Pace, Turns, Workload};
use serde_json::json;

use crate::security::world::{World, api};
use crate::support::{Api, DEADLINE, wait_for};

/// The running clients. Dropping this aborts them.
pub(crate) struct Clients {
    /// For the control nodes, and for the data nodes.
    balancers: [Balancer<Api>; 2],
    _workload: Workload,
}

impl Clients {
    /// Starts the clients. They use plaintext if they have no `credentials`.
    pub(crate) fn start(world: &World, credentials: Option<&Credentials>, retry: Retry) -> Self {
        let [control, data] = apis(world, credentials).map(|nodes| Balancer::new(nodes, retry));
        let mut workload = Workload::default();
        workload.spawn(Pace::Unpaced, |turns| use_metadata(control.clone(), turns));
        workload.spawn(Pace::Unpaced, |turns| use_vectors(data.clone(), turns));
        Self { balancers: [control, data], _workload: workload }
    }

    pub(crate) fn switch_to(&self, world: &World, credentials: &Credentials) {
        for (balancer, nodes) in self.balancers.iter().zip(apis(world, Some(credentials))) {
            balancer.set_nodes(nodes);
        }
    }

    /// Waits for more requests of both clients, and requires that none has failed or returned a wrong result.
    pub(crate) async fn assert_served(&self, after: &str) {
        let logs = self.balancers.each_ref().map(Balancer::log);
        let before = logs.map(|log| log.total());
        wait_for("more requests", DEADLINE, async || {
            let (now, errors) = (logs.map(|log| log.total()), logs.map(|log| log.errors()).concat());
            assert!(errors.is_empty(), "after {after}: {errors:#?}");
            (0..2).all(|client| now[client] > before[client] + 30).then_some(()).ok_or("too few")
        })
        .await;
        println!("{after}: {before:?} requests to control nodes and data nodes, none failed");
    }
}

fn apis(world: &World, credentials: Option<&Credentials>) -> [Vec<Api>; 2] {
    let control =
        (0..world.cluster.len()).map(|node| api(&world.cluster.addr(node), NodeKind::Control, credentials));
    [
        control.collect(),
        world.nodes.iter().map(|node| api(&node.addr(), NodeKind::Data, credentials)).collect(),
    ]
}

/// Alternately edits a label and reads the map.
async fn use_metadata(nodes: Balancer<Api>, mut turns: Turns) -> anyhow::Result<()> {
    while let Some(n) = turns.next().await {
        let operation = match n % 2 {
            0 => Operation::write("PATCH", "/v1/nodes/d1", json!({"labels": {"n": n.to_string()}})),
            _ => Operation::read("/v1/map"),
        };
        nodes.request(n, operation).await;
    }
    Ok(())
}

/// Writes a vector, and reads it back through the next node.
async fn use_vectors(nodes: Balancer<Api>, mut turns: Turns) -> anyhow::Result<()> {
    while let Some(turn) = turns.next().await {
        let (id, n) = (format!("v{}", turn % 100), turn * 2);
        nodes.request(n, Operation::write_point(json!({"id": id, "vector": [n, 1, 2, 3]}))).await;
        let read = nodes.request(n + 1, Operation::read(format!("/v1/vectors/{id}"))).await;
        if let Some(read) = read.filter(|read| read["vector"][0].as_f64() != Some(n as f64)) {
            nodes.log().record_wrong(Kind::Read, &format!("wrote {n}, but read {read}"));
        }
    }
    Ok(())
}
