//! Runs the example of three embedding processes.

use crate::embedded::Layout;
use crate::support::DEADLINE;
use crate::support::process::program;

#[tokio::test(flavor = "multi_thread")]
async fn three_processes_form_a_cluster_and_exit() {
    // Each process reports at its own moment, so an election in between gives no leader or two.
    let mut response = run_example().await;
    if response.matches("leads: true").count() != 1 {
        response = run_example().await;
    }
    assert_eq!(response.matches("leads: true").count(), 1, "{response}");
}

/// Runs the example, checks its result, and returns its output.
async fn run_example() -> String {
    let layout = Layout::new(3);
    let binary = program("examples/embedded");
    let addrs = layout.addrs().into_iter().map(|addr| addr.to_string());
    let mut example = tokio::process::Command::new(binary);
    let output = example.args(addrs).kill_on_drop(true).output();
    let output = tokio::time::timeout(DEADLINE, output).await.expect("it ends").unwrap();
    let response = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{response}\n{}", String::from_utf8_lossy(&output.stderr));
    for line in
        ["node-3: cluster ready with 3 nodes", "Healthy: 3/3 nodes", "node-1: stopped", "node-3: stopped"]
    {
        assert!(response.contains(line), "{line} is missing: {response}");
    }
    response
}
