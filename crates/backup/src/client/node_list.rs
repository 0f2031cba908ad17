//! The data nodes as a control node lists them.

use http::StatusCode;
use ruvector_cluster_protocol::wire::Node;
use ruvector_cluster_protocol::wire::operator::NodeDetails;

use super::RequestError;

/// The response of `GET /v1/nodes`.
#[derive(serde::Deserialize)]
pub(super) struct NodeList {
    nodes: Vec<NodeDetails>,
}

impl NodeList {
    /// Returns the nodes, if they serve rows. An attached server has an API of its own, so no request must be sent to it.
    pub(super) fn with_rows(self) -> Result<Vec<Node>, RequestError> {
        if self.nodes.iter().any(|node| node.attached.is_some()) {
            let detail = "the data nodes are attached servers, whose data the cluster never sees: use their own tools to \
                          back it up, restore, import or export it";
            return Err(RequestError::rejected(StatusCode::UNPROCESSABLE_ENTITY, detail.to_owned()));
        }
        Ok(self.nodes.into_iter().map(|details| details.node).collect())
    }
}
