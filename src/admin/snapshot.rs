//! `snapshot save`: downloads a backup of the replicated state to a file.
//!
//! `snapshot inspect` and `snapshot restore` need no running cluster, and are defined in `cli.rs`.

use std::path::PathBuf;
use std::time::Duration;

use futures::TryStreamExt;
use ruvector_cluster_protocol::causes::with_causes;
use ruvector_cluster_protocol::control::Call;
use serde_json::json;

use super::failure::Failure;
use super::new_file::NewFile;
use super::output::{View, counted};
use super::target::Target;
use super::terminal::Progress;
use crate::backup::{self, Backup};
use crate::engine::text::bytes;

/// The idle timeout of the download. The control node validates the whole state before it sends the first byte.
const IDLE_TIMEOUT_MS: u64 = 60_000;

#[derive(clap::Args)]
pub(super) struct Save {
    /// The file to write; an existing file is replaced only once the new backup is complete and verified
    file: PathBuf,
    /// Back up a surviving control node's local state, without a quorum; the latest changes may be missing
    #[arg(long)]
    stale: bool,
}

impl Save {
    pub(super) async fn run(self, target: &Target) -> Result<(), Failure> {
        let mut file = NewFile::create(&self.file)?;
        let (cluster, consistency) = match self.stale {
            true => (target.connect_to_survivor().await?, "stale"),
            false => (target.connect().await?, "linearizable"),
        };
        let call = Call::get("/v1/snapshot")
            .query("consistency", consistency)
            .within(IDLE_TIMEOUT_MS, IDLE_TIMEOUT_MS);
        let mut body = cluster.control.open_stream(&call).await?.body;
        let unsaved = |why: &dyn std::error::Error| {
            Failure::failed(format!("no backup was saved: {}", with_causes(why)))
        };
        let (mut progress, mut size) = (Progress::default(), 0);
        loop {
            let chunk = tokio::time::timeout(Duration::from_millis(IDLE_TIMEOUT_MS), body.try_next()).await;
            let Some(chunk) = chunk.map_err(|error| unsaved(&error))?.map_err(|error| unsaved(&error))?
            else {
                break;
            };
            file.write(&chunk)?;
            size += chunk.len() as u64;
            if size >= 1 << 20 {
                progress.show("Receiving", &format!(": {}", bytes(size)));
            }
        }
        let Backup { head, state } = backup::read(file.temporary_path()).map_err(|error| unsaved(&error))?;
        file.persist()?;
        progress.clear();
        let named = Some(state.named_collections().count()).filter(|count| *count > 0);
        let named =
            named.map(|count| format!(", {}", counted(count, "named collection"))).unwrap_or_default();
        let text = format!(
            "Saved and verified {} ({}): revision {}, {}, {}{named}.\nIt contains the cluster's metadata, but no vectors. Copy it to another machine.",
            self.file.display(),
            bytes(size),
            head.revision,
            counted(state.num_nodes(), "data node"),
            counted(state.shard_counts().total, "shard")
        );
        target.output.print(&json!(head), &View::done(self.file.display(), &text))
    }
}
