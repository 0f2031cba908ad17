//! An address that names no machine or port is refused, instead of being passed on to other nodes.

use serde_json::json;

use crate::api::call;
use crate::support::ControlCluster;

const REMEDY: &str = "give the address and port at which others reach the node";

#[tokio::test(flavor = "multi_thread")]
async fn an_address_that_names_no_machine_or_port_is_refused_with_its_field_and_the_remedy() {
    let cluster = ControlCluster::start(1).await;
    let api = cluster.api(0);
    let reached = format!("http://{}", cluster.addr(0));
    for addr in ["0.0.0.0:7101", "[::]:7101", "10.0.0.1:0", "224.0.0.1:7101", "255.255.255.255:7101"] {
        let node = json!({ "addr": addr, "store_id": "s" });
        let refused = call(&api, "PUT", "/v1/nodes/d1", Some(node), 422).await.body["detail"].to_string();
        assert!(refused.contains("`addr`") && refused.contains(REMEDY), "{refused}");
        let member = json!({ "id": "n2", "client_url": format!("http://{addr}"), "peer_url": reached });
        let refused = call(&api, "POST", "/v1/members", Some(member), 422).await.body["detail"].to_string();
        assert!(refused.contains("`client_url`") && refused.contains(REMEDY), "{refused}");
        let member = json!({ "id": "n1", "client_url": reached, "peer_url": format!("http://{addr}") });
        let refused = call(&api, "POST", "/v1/members", Some(member), 422).await.body["detail"].to_string();
        assert!(refused.contains("`peer_url`") && refused.contains(REMEDY), "{refused}");
    }
    call(&api, "GET", "/v1/nodes/d1", None, 404).await;
}
