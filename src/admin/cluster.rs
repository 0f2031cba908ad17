//! `cluster resume`.

use http::Method;
use ruvector_cluster_client::ids::NodeId;
use ruvector_cluster_client::wire::{ResumeRequest, ResumeResponse};
use serde::Deserialize;

use super::failure::Failure;
use super::output::View;
use super::target::Target;
use super::tokens::Tokens;

#[derive(clap::Subcommand)]
pub(super) enum Verb {
    /// Let a restored cluster serve, once all its data nodes are back
    Resume {
        /// Only list the missing data nodes, and the tokens that hold
        #[arg(long)]
        dry_run: bool,
    },
}

impl Verb {
    pub(super) async fn run(self, target: &Target) -> Result<(), Failure> {
        let Self::Resume { dry_run } = self;
        let request = ResumeRequest { dry_run, ..ResumeRequest::default() };
        let json = target.connect().await?.write(Method::POST, "/v1/cluster/resume", &request).await?;
        let resumed = ResumeResponse::deserialize(&json).map_err(Failure::failed)?;
        if !resumed.suspended {
            return target.output.print(&json, &View::text("The cluster serves."));
        }
        let missing: Vec<&str> = resumed.missing.iter().map(NodeId::as_str).collect();
        let mut view = View::text(&format!(
            "The cluster is suspended.\nMissing data nodes: {}\nShards without a full copy: {}",
            if missing.is_empty() { "none".to_owned() } else { missing.join(", ") },
            resumed.unheld_total
        ));
        let tokens = Tokens::deserialize(&json).map_err(Failure::failed)?;
        if !tokens.tokens.is_empty() {
            let below = vec![
                "These tokens hold. Revoke again those that you revoked after the backup was made."
                    .to_owned(),
            ];
            view = View { above: view.above, below, ..tokens.view() };
        }
        target.output.print(&json, &view)
    }
}
