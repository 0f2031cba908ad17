//! Membership changes while the cluster serves: a dead member is replaced, a node with an empty directory joins, and a removed
//! node reports its removal.

use ruvector_cluster_protocol::wire::{Member, MemberRole};
use ruvector_cluster_witness::balancer::{Balancer, Operation, Retry};
use ruvector_cluster_witness::workload::{Pace, Turns, Workload};
use serde_json::{Value, json};

use crate::support::{Api, ControlCluster, DEADLINE, Options, wait_for, wait_for_writes};

#[derive(serde::Deserialize)]
struct MemberList {
    members: Vec<Member>,
}

async fn members(api: &Api) -> Result<Vec<Member>, String> {
    Ok(api.get_as::<MemberList>("/v1/members").await?.members)
}

fn names(members: &[Member], role: MemberRole) -> Vec<&str> {
    members.iter().filter(|member| member.role == role).map(|member| member.id.as_str()).collect()
}

/// Waits until the cluster has exactly these voters and learners. Every poll must show `fewest` to `most` voters.
async fn wait_for_roles(api: &Api, voters: &[&str], learners: &[&str], (fewest, most): (usize, usize)) {
    wait_for(&format!("voters {voters:?}, learners {learners:?}"), DEADLINE, async || {
        let members = members(api).await?;
        let found = (names(&members, MemberRole::Voter), names(&members, MemberRole::Learner));
        assert!((fewest..=most).contains(&found.0.len()), "{found:?}");
        if found == (voters.to_vec(), learners.to_vec()) { Ok(()) } else { Err(format!("{found:?}")) }
    })
    .await;
}

/// Registers one data node after another. A retry has the same idempotency key.
async fn register_nodes(nodes: Balancer<Api>, mut turns: Turns) -> anyhow::Result<()> {
    while let Some(n) = turns.next().await {
        let body = json!({"addr": "127.0.0.1:1", "store_id": format!("store-{n}")});
        nodes
            .request(n, Operation::write("PUT", format!("/v1/nodes/w{n}"), body).with_key(format!("w{n}")))
            .await;
    }
    Ok(())
}

/// Waits until a control node's `/readyz` reports that it was removed.
async fn wait_until_removal_is_known(api: &Api) {
    wait_for("the removed node to report its removal", DEADLINE, async || {
        let ready = api.get("/readyz").await?;
        let reported = ready.status == 503 && ready.body["detail"].to_string().contains("was removed");
        if reported { Ok(()) } else { Err(format!("{} {}", ready.status, ready.body)) }
    })
    .await;
}

/// Waits until a removed node that was started has exited, and has logged the remedy.
async fn refuses_to_start(cluster: &mut ControlCluster, removed: usize) {
    let ended = cluster.process(removed).exit_status(DEADLINE).await;
    let log = cluster.process(removed).log();
    assert_eq!(ended.code(), Some(1), "{log}");
    let last = log.lines().last().unwrap_or_default();
    let expected =
        ["error: this control node stopped", "was removed from the cluster", "a new, empty directory"];
    assert!(expected.iter().all(|words| last.contains(words)), "{last}");
    assert!(!last.contains("start it again"), "{last}");
    cluster.forget(removed);
}

/// A removed node keeps requesting votes. If it started an election each time, its term would run ahead of the members'.
async fn assert_undisturbed(cluster: &ControlCluster, removed: usize, member: usize) {
    let removed = cluster.view(removed).await.unwrap().term;
    let term = cluster.view(member).await.unwrap().term;
    assert!(removed <= term, "the removed node is at term {removed}, the others at {term}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_voter_is_replaced_under_writes_and_refuses_to_start_when_it_is_back() {
    let options = Options::default().shards(1).flags(&["--max-voters", "3"]);
    let mut cluster = ControlCluster::start_with(options).await;
    let leader = cluster.wait_for_leader().await;
    let (dead, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let survivors = Balancer::new(vec![cluster.api(leader), cluster.api(other)], Retry::Once);
    let mut writer = Workload::default();
    writer.spawn(Pace::Unpaced, |turns| register_nodes(survivors.clone(), turns));
    wait_for_writes(survivors.log(), 20).await;
    cluster.kill(dead);
    let new = cluster.add();
    cluster.spawn(new);
    let mut request = cluster.as_member(new);
    request["replaces"] = json!(format!("n{}", dead + 1));
    let api = cluster.api(other);
    // The request is rejected until the new process listens.
    wait_for("the replacement to be accepted", DEADLINE, async || {
        api.post_as::<Value>("/v1/members", &request).await
    })
    .await;
    let mut voters = [format!("n{}", leader + 1), format!("n{}", other + 1), "n4".to_owned()];
    voters.sort();
    let voters: Vec<&str> = voters.iter().map(String::as_str).collect();
    // There are four voters during the joint configuration, and never two.
    wait_for_roles(&api, &voters, &[], (3, 4)).await;
    wait_for_writes(survivors.log(), 20).await;

    // The dead node restarts on its old directory, in which it is still a voter.
    cluster.spawn(dead);
    refuses_to_start(&mut cluster, dead).await;
    wait_for_writes(survivors.log(), 20).await;
    wait_for_roles(&api, &voters, &[], (3, 3)).await;
    writer.stop().await.unwrap();
    assert_eq!(survivors.log().errors(), Vec::<String>::new(), "a write failed twice");
}

/// The new node can't join by itself, since its address belongs to a member. The leader must still accept it as a replacement.
#[tokio::test(flavor = "multi_thread")]
async fn a_dead_voter_is_replaced_by_one_at_its_address() {
    let mut cluster = ControlCluster::start_with(Options::default().shards(1)).await;
    let leader = cluster.wait_for_leader().await;
    let dead = (leader + 1) % 3;
    cluster.kill(dead);
    let new = cluster.add_in_place_of(dead);
    cluster.spawn(new);
    let api = cluster.api(leader);
    let mut request = cluster.as_member(new);
    let refused = wait_for("the new one to listen", DEADLINE, async || {
        let response = api.post("/v1/members", &request).await?;
        if response.status == 409 {
            Ok(response)
        } else {
            Err(format!("{} {}", response.status, response.body))
        }
    })
    .await;
    let detail = refused.body["detail"].as_str().unwrap();
    assert!(
        detail.contains("is already used by control node") && detail.contains("field `replaces`"),
        "{detail}"
    );
    request["replaces"] = json!(format!("n{}", dead + 1));
    api.post_as::<Value>("/v1/members", &request).await.unwrap();
    let mut voters = [format!("n{}", leader + 1), format!("n{}", (leader + 2) % 3 + 1), "n4".to_owned()];
    voters.sort();
    wait_for_roles(&api, &voters.each_ref().map(String::as_str), &[], (3, 4)).await;
    let read = || async { cluster.api(new).get_as::<Value>("/v1/map").await };
    wait_for("the new one to answer a linearizable read", DEADLINE, read).await;
}

/// A node may be promoted before the operator can request that it stays a learner, so the request must demote it.
#[tokio::test(flavor = "multi_thread")]
async fn a_voter_becomes_a_learner_and_votes_again_also_when_it_leads() {
    let cluster = ControlCluster::start_with(Options::default().shards(1)).await;
    let leader = cluster.wait_for_leader().await;
    let api = cluster.api(leader);
    let set_learner = async |is_learner: bool| {
        let mut body = cluster.as_member(leader);
        body["learner_only"] = json!(is_learner);
        wait_for("the role change", DEADLINE, async || api.post_as::<Value>("/v1/members", &body).await)
            .await;
    };
    set_learner(true).await;
    let mut voters = [(leader + 1) % 3, (leader + 2) % 3].map(|n| format!("n{}", n + 1));
    voters.sort();
    let own = format!("n{}", leader + 1);
    wait_for_roles(&api, &voters.each_ref().map(String::as_str), &[&own], (2, 3)).await;
    let read = || async { api.get_as::<Value>("/v1/map").await };
    wait_for("the learner to answer a linearizable read", DEADLINE, read).await;
    set_learner(false).await;
    wait_for_roles(&api, &["n1", "n2", "n3"], &[], (2, 3)).await;
}

/// Replaying an old request does not add a removed node again, although it listens. Rejections are replayed too.
async fn keys_of_additions_hold(api: &Api, removed: &Value) {
    let keyed = async |method: &str, path: &str, key: &str, body: Option<&Value>| {
        // The status is 503 while there is briefly no leader. With the key, a retry is the same request.
        let response = wait_for("a final response", DEADLINE, async || {
            let response = api.send(method, path, &[("Idempotency-Key", key)], body).await?;
            if [503, 504].contains(&response.status) { Err(response.body.to_string()) } else { Ok(response) }
        })
        .await;
        (response.status, response.number("x-cluster-revision"), response.body)
    };
    let (status, revision, first) = keyed("POST", "/v1/members", "in", Some(removed)).await;
    assert_eq!((status, &first["id"]), (200, &json!("n4")), "{first}");
    wait_for_roles(api, &["n1", "n2", "n3", "n5"], &["n4"], (4, 4)).await;
    // n4 checks its membership once a second. Until then it may still report the first removal.
    let n4 = Api::new(removed["client_url"].as_str().unwrap().trim_start_matches("http://"));
    wait_for("n4 to be ready again", DEADLINE, async || n4.get_as::<Value>("/readyz").await).await;
    wait_for("it to be removed again", DEADLINE, async || {
        api.send("DELETE", "/v1/members/n4", &[], None).await?.ok::<Value>()
    })
    .await;
    let (status, same, again) = keyed("POST", "/v1/members", "in", Some(removed)).await;
    assert_eq!((status, same, &again["id"]), (200, revision, &json!("n4")), "{again}");
    wait_for_roles(api, &["n1", "n2", "n3", "n5"], &[], (4, 4)).await;
    assert_eq!(keyed("POST", "/v1/members", "in", Some(&json!({}))).await.0, 400);
    assert_eq!(keyed("DELETE", "/v1/members/n4", "in", None).await.0, 422);
    let first = keyed("DELETE", "/v1/members/n9", "nobody", None).await;
    let again = keyed("DELETE", "/v1/members/n9", "nobody", None).await;
    assert_eq!((first.0, &first.2["detail"]), (404, &again.2["detail"]));
    assert_eq!(again.0, 404);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transfer_under_a_key_takes_effect_once_also_when_its_target_is_gone() {
    let mut cluster = ControlCluster::start_with(Options::default().shards(1)).await;
    let leader = cluster.wait_for_leader().await;
    let (target, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let api = cluster.api(other);
    let to = json!({"to": format!("n{}", target + 1)});
    let transfer = async |headers: &[(&str, &str)]| {
        wait_for("an answer to a transfer", DEADLINE, async || {
            let response = api.send("POST", "/v1/leader/transfer", headers, Some(&to)).await?;
            if response.status < 500 { Ok(response) } else { Err(response.body.to_string()) }
        })
        .await
    };
    let first = transfer(&[("Idempotency-Key", "over")]).await;
    assert_eq!(first.status, 200, "{}", first.body);
    cluster.kill(target);
    cluster.wait_for_leader().await;
    let again = transfer(&[("Idempotency-Key", "over")]).await;
    assert_eq!(again.status, 200, "{}", again.body);
    assert_eq!(first.number("x-cluster-revision"), again.number("x-cluster-revision"));
    let fresh = transfer(&[]).await;
    assert_eq!(fresh.status, 422, "{}", fresh.body);
}

#[tokio::test(flavor = "multi_thread")]
async fn empty_node_joins_by_itself_and_removed_node_reports_its_removal() {
    let options = Options::default().shards(1).flags(&["--max-voters", "4"]);
    let mut cluster = ControlCluster::start_with(options).await;
    let leader = cluster.wait_for_leader().await;
    let api = cluster.api(leader);
    let fourth = cluster.add();
    cluster.spawn(fourth);
    wait_for_roles(&api, &["n1", "n2", "n3", "n4"], &[], (3, 4)).await;
    let fifth = cluster.add();
    cluster.spawn(fifth);
    wait_for_roles(&api, &["n1", "n2", "n3", "n4"], &["n5"], (4, 4)).await;
    let read = || async { cluster.api(fifth).get_as::<Value>("/v1/map").await };
    wait_for("the learner to answer a linearizable read", DEADLINE, read).await;

    // There was no voter slot for the fifth node until the fourth was removed.
    let remove = async || {
        let response = api.send("DELETE", "/v1/members/n4", &[("Idempotency-Key", "out")], None).await?;
        response.ok::<Value>()
    };
    wait_for("the fourth to be removed", DEADLINE, remove).await;
    wait_for_roles(&api, &["n1", "n2", "n3", "n5"], &[], (3, 4)).await;
    wait_for("the same answer again", DEADLINE, remove).await;
    keys_of_additions_hold(&api, &cluster.as_member(fourth)).await;

    let gone = cluster.api(fourth);
    wait_until_removal_is_known(&gone).await;
    for (path, status) in [("/v1/map", 503), ("/v1/map?consistency=stale", 200), ("/livez", 200)] {
        let response = gone.get(path).await.unwrap();
        assert_eq!(response.status, status, "{path}: {}", response.body);
        assert!(
            status == 200 || response.body["detail"].to_string().contains("was removed"),
            "{}",
            response.body
        );
    }
    let pause = gone.post("/v1/rebalance/pause", &json!({})).await.unwrap();
    assert_eq!((pause.status, &pause.body["code"]), (503, &json!("unready")), "{}", pause.body);
    let health: Value = gone.get_as("/v1/health").await.unwrap();
    assert_eq!(
        (&health["status"], &health["reasons"][0]["code"]),
        (&json!("unavailable"), &json!("removed"))
    );
    cluster.process(fourth).wait_for_log("was removed from the cluster").await;
    assert_undisturbed(&cluster, fourth, leader).await;

    stays_out_until_it_is_empty(&mut cluster, fourth, &api).await;
}

/// Regression: a removed node found the cluster through its seeds, and rejoined by itself.
async fn stays_out_until_it_is_empty(cluster: &mut ControlCluster, removed: usize, api: &Api) {
    cluster.kill(removed);
    // A supervisor restarts the node repeatedly.
    for _ in 0..2 {
        cluster.spawn(removed);
        refuses_to_start(cluster, removed).await;
    }
    wait_for_roles(api, &["n1", "n2", "n3", "n5"], &[], (4, 4)).await;
    std::fs::remove_dir_all(cluster.data_dir(removed)).unwrap();
    cluster.spawn(removed);
    wait_for_roles(api, &["n1", "n2", "n3", "n5"], &["n4"], (4, 4)).await;
}
