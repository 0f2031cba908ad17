//! New assignments arrive even if the long poll hangs.

use super::*;

/// A paused leader must not hold the long poll, and with it new assignments, for half a minute.
#[tokio::test]
async fn assignments_come_from_the_control_node_that_answers_heartbeats() {
    let rig = rig_with(0, 15_000, 2).await;
    let nodes = [&rig.node, &rig.others[0]];
    let beats = |node: &Scripted| {
        node.requests().iter().filter(|request| request.target.ends_with("heartbeat")).count()
    };
    until("a lease", || rig.lease.runs()).await;
    let leader = usize::from(beats(nodes[1]) > beats(nodes[0]));
    rig.control.paused.store(leader as u64 + 1, Ordering::SeqCst);
    rig.control.published.store(9, Ordering::SeqCst);
    until("an installation", || rig.host.installed.lock().unwrap().last().is_some_and(|u| u.revision.0 == 9))
        .await;
}

#[tokio::test]
async fn lagging_node_fetches_and_reports_revision() {
    let rig = rig().await;
    until("a lease", || rig.lease.runs()).await;
    rig.control.published.store(9, Ordering::SeqCst);
    rig.control.assigned.store(9, Ordering::SeqCst);
    until("an installation", || rig.host.installed.lock().unwrap().last().is_some_and(|u| u.revision.0 == 9))
        .await;
    let reports_it = |request: &Request| {
        request.target.ends_with("/heartbeat") && request.body.contains(r#""installed_revision":9"#)
    };
    until("a heartbeat that says so", || rig.node.requests().iter().any(reports_it)).await;
    let installed = rig.host.installed.lock().unwrap();
    assert_eq!(installed.last().unwrap().changed, vec![ShardId(3)]);
    assert!(installed.windows(2).all(|pair| pair[0].revision < pair[1].revision));
}

#[tokio::test]
async fn heartbeats_restart_a_lost_poll() {
    let rig = rig().await;
    until("a poll that hangs", || {
        let requests = rig.node.requests();
        let later = requests.iter().rev().take_while(|request| !request.target.contains("/assignments"));
        rig.lease.runs() && later.count() > 3
    })
    .await;
    rig.control.published.store(9, Ordering::SeqCst);
    rig.control.pending.store(9, Ordering::SeqCst);
    until("an installation", || rig.host.installed.lock().unwrap().last().is_some_and(|u| u.revision.0 == 9))
        .await;
}

#[tokio::test]
async fn hung_fetch_does_not_stop_heartbeats() {
    let rig = rig().await;
    until("a lease", || rig.lease.runs()).await;
    rig.control.withholds_assignments.store(true, Ordering::SeqCst);
    rig.control.assigned.store(9, Ordering::SeqCst);
    let beats =
        || rig.node.requests().iter().filter(|request| request.target.ends_with("/heartbeat")).count();
    let before = beats();
    until("more heartbeats", || beats() > before + 3).await;
    rig.control.published.store(9, Ordering::SeqCst);
    rig.control.withholds_assignments.store(false, Ordering::SeqCst);
    until("an installation", || rig.host.installed.lock().unwrap().last().is_some_and(|u| u.revision.0 == 9))
        .await;
}
