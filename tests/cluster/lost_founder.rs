//! All initial members have the same single seed. That seed loses its disk, and rejoins because the other members know its
//! address.

use std::fs;

use crate::support::{ControlCluster, DEADLINE, Options, wait_for};

#[tokio::test(flavor = "multi_thread")]
async fn only_seed_rejoins_with_its_usual_options_after_losing_its_disk() {
    let mut cluster = ControlCluster::start_with(Options { one_seed: true, ..Options::default() }).await;
    let cluster_id = cluster.view(1).await.unwrap().cluster_id;
    cluster.kill(0);
    fs::remove_dir_all(cluster.data_dir(0)).unwrap();
    wait_for("the old one to be removed", DEADLINE, async || {
        let response = cluster.any().send("DELETE", "/v1/members/n1", &[], None).await?;
        if [200, 404].contains(&response.status) { Ok(()) } else { Err(format!("{response:?}")) }
    })
    .await;
    cluster.spawn(0);
    let joined = wait_for("the lost one to be a member", DEADLINE, async || {
        let view = cluster.view(0).await?;
        let is_in = view.members.len() == 3 && view.members.iter().any(|member| member.id.as_str() == "n1");
        if is_in { Ok(view) } else { Err(format!("{view:?}")) }
    })
    .await;
    assert_eq!(joined.cluster_id, cluster_id);
}
