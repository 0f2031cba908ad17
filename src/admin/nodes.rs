//! `nodes rekey`.

use http::Method;
use ruvector_cluster_client::ids::NodeId;
use serde_json::json;

use super::failure::Failure;
use super::output::View;
use super::target::Target;

#[derive(clap::Subcommand)]
pub(super) enum Verb {
    /// Make a data node's key void, after it was lost or has leaked; the node then needs a join token
    Rekey {
        /// The data node
        id: NodeId,
    },
}

impl Verb {
    pub(super) async fn run(self, target: &Target) -> Result<(), Failure> {
        let Self::Rekey { id } = self;
        let json =
            target.connect().await?.write(Method::POST, &format!("/v1/nodes/{id}/rekey"), &json!({})).await?;
        let text = format!(
            "The key of {id} is void. The node gets a new one as soon as its access file has a valid join token.\n\
             If the key has leaked, run `ruvector-cluster security rotate` too."
        );
        target.output.print(&json, &View::text(&text))
    }
}
