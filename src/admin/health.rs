//! `health`: shows the health of the cluster or of one collection, or waits until it has a given status.

use ruvector_cluster_protocol::wire::HealthStatus;
use ruvector_cluster_protocol::wire::operator::HealthReport;

use super::collections::reference;
use super::connected::filtered;
use super::failure::{Exit, Failure};
use super::output::{View, counted, list, word};
use super::target::Target;
use super::{finding, waiting};
use crate::config::parse_duration_ms;

#[derive(clap::Args)]
pub(super) struct Health {
    /// Show only this collection's health, and exit by it: a name, an alias or @ID
    #[arg(long, value_name = "NAME", value_parser = reference)]
    collection: Option<String>,
    /// Wait for this status or a better one
    #[arg(long, value_name = "STATUS", value_parser = ["healthy", "degraded"], num_args = 0..=1, default_missing_value = "healthy")]
    wait: Option<String>,
    /// How long to wait
    #[arg(long, value_name = "DURATION", value_parser = parse_duration_ms, default_value = "60s", requires = "wait")]
    timeout: u64,
}

impl Health {
    pub(super) async fn run(self, target: &Target) -> Result<(), Failure> {
        let subject =
            self.collection.as_ref().map_or("the cluster".to_owned(), |name| format!("collection {name}"));
        let call = filtered("/v1/health", &[("collection", self.collection)]);
        let fetch = async || target.connect_to_survivor().await?.read::<HealthReport>(&call).await;
        let Some(wanted) = self.wait else {
            let (json, health) = fetch().await?;
            target.output.print(&json, &view(target, &health))?;
            return verdict_on(&subject, &health);
        };
        let worst = if wanted == "healthy" { HealthStatus::Healthy } else { HealthStatus::Degraded };
        let mut last = Err(Failure::new(Exit::Unreachable, "no control node responded in time"));
        let waited =
            waiting::until(Some(self.timeout), &format!("{subject} is not {wanted}"), async |progress| {
                last = fetch().await;
                let (_, health) = last.as_ref().map_err(Failure::clone)?;
                if health.status > worst {
                    progress.show(
                        &format!(
                            "{}: {}",
                            word(&health.status),
                            list(health.reasons.iter().map(|one| &one.code))
                        ),
                        "",
                    );
                }
                Ok((health.status <= worst).then_some(()))
            })
            .await;
        let (json, health) = last?;
        target.output.print(&json, &view(target, &health))?;
        waited
    }
}

/// Maps a health report to the command's exit status.
pub(super) fn verdict(health: &HealthReport) -> Result<(), Failure> {
    verdict_on("the cluster", health)
}

fn verdict_on(subject: &str, health: &HealthReport) -> Result<(), Failure> {
    match (&health.leader, health.status) {
        (None, _) => Err(Failure::new(Exit::Unreachable, "the cluster has no leader")),
        (_, HealthStatus::Healthy) => Ok(()),
        (_, status) => Err(Failure::new(Exit::Unhealthy, format!("{subject} is {}", word(&status)))),
    }
}

/// Shows the status, and each reason with its remedy. `-o name` prints the reasons' codes.
pub(super) fn view(target: &Target, health: &HealthReport) -> View {
    let shards = health.shards;
    let counts = [
        (shards.active, "active"),
        (shards.migrating, "migrating"),
        (shards.degraded, "degraded"),
        (shards.unavailable, "unavailable"),
        (shards.unassigned, "unassigned"),
    ];
    let counts: String = counts
        .iter()
        .filter(|(count, _)| *count > 0)
        .map(|(count, name)| format!(", {count} {name}"))
        .collect();
    let mut view = View::text(&format!(
        "{}  {}{} of {} data nodes alive; {}{counts}",
        word(&health.status).to_uppercase(),
        if health.leader.is_none() { "no leader; last known: " } else { "" },
        health.healthy_nodes,
        health.total_nodes,
        counted(shards.total, "shard")
    ));
    for reason in &health.reasons {
        view.above.push(String::new());
        view.above.extend(finding::lines(target, reason));
        view.rows.push(vec![reason.code.clone()]);
    }
    view
}
