//! `snapshot save`. Its siblings `inspect` and `restore` need no cluster, and are in `cli.rs`.

use std::path::PathBuf;
use std::time::Duration;

use futures::TryStreamExt;
use ruvector_cluster_protocol::causes::with_causes;
use ruvector_cluster_protocol::control::Call;
use serde_json::json;

use super::failure::Failure;
use super::new_file::NewFile;
use super::output::View;
use super::target::Target;
use super::terminal::Progress;
use crate::backup::{self, Backup};
use crate::text::bytes;

/// The idle timeout of the download. The control node validates the whole state before it sends the first byte.
const SILENCE_MS: u64 = 60_000;

#[derive(clap::Args)]
pub(super) struct Save {
    /// Where it is written; an older file is replaced only by a whole, checked backup
    file: PathBuf,
    /// Take what a surviving control node has, without a quorum; its last changes may be missing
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
        let call = Call::get("/v1/snapshot").query("consistency", consistency).within(SILENCE_MS, SILENCE_MS);
        let mut body = cluster.control.open_stream(&call).await?.body;
        let unsaved = |why: &dyn std::error::Error| {
            Failure::failed(format!("no backup was saved: {}", with_causes(why)))
        };
        let (mut progress, mut size) = (Progress::default(), 0);
        loop {
            let piece = tokio::time::timeout(Duration::from_millis(SILENCE_MS), body.try_next()).await;
            let Some(piece) = piece.map_err(|error| unsaved(&error))?.map_err(|error| unsaved(&error))?
            else {
                break;
            };
            file.write(&piece)?;
            size += piece.len() as u64;
            if size >= 1 << 20 {
                progress.show("Receiving", &format!(": {}", bytes(size)));
            }
        }
        let Backup { head, state } = backup::read(file.unfinished()).map_err(|error| unsaved(&error))?;
        file.keep()?;
        progress.clear();
        let text = format!(
            "Saved and checked {} ({}): revision {}, {} data nodes, {} shards.\nIt has the map, and no vectors. Copy it to another machine.",
            self.file.display(),
            bytes(size),
            head.revision,
            state.num_nodes(),
            state.num_shards()
        );
        target.output.print(&json!(head), &View::done(self.file.display(), &text))
    }
}
