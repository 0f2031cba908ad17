//! Formats one finding of a health report, for the commands that show health.

use ruvector_cluster_protocol::wire::HealthStatus;
use ruvector_cluster_protocol::wire::operator::Finding;

use super::output::word;
use super::target::Target;

/// Shows a reason with its remedy.
pub(super) fn lines(target: &Target, reason: &Finding) -> Vec<String> {
    let weight =
        if reason.status == HealthStatus::Healthy { "notice".to_owned() } else { word(&reason.status) };
    let mut lines = vec![format!("{weight} [{}] {}", reason.code, reason.detail)];
    if !reason.remedy.is_empty() {
        lines.push(format!("  {}", reason.advice));
        lines.push(format!("      {}", target.aimed(&reason.remedy)));
    }
    lines
}
