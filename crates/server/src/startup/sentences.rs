//! Rewords the control nodes' rejections of a registration. Those sentences are stored, so they can't change any more.

use ruvector_cluster_data_node::agent::AgentError;
use ruvector_cluster_data_node::node;
use ruvector_cluster_protocol::control::ControlError;

/// Rewrites a rejected registration to name this program's options instead of the API's fields.
#[must_use]
pub fn with_option_names(mut error: node::NodeError) -> node::NodeError {
    const OPTIONS: [(&str, &str); 6] = [
        ("set accept_data_loss", "start the node once with --accept-data-loss"),
        ("field `addr`", "--advertise"),
        ("field `labels`", "--label"),
        ("field `zone`", "--zone"),
        ("field `rack`", "--rack"),
        ("field `capacity`", "--capacity"),
    ];
    if let node::NodeError::Agent(AgentError::Refused(ControlError::Refused(problem))) = &mut error {
        for (field, option) in OPTIONS {
            problem.detail = problem.detail.replace(field, option);
        }
    }
    error
}
