//! Runs `vector-node backup`.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use ruvector_cluster_protocol::clock::{Clock, SystemClock};
use ruvector_cluster_protocol::wire::{Collection, CollectionState, Time};
use tokio::time::Instant;

use super::cluster::Cluster;
use super::directory::Directory;
use super::manifest::{Content, Manifest, Saved};
use super::point_file::{Writer, verify};
use super::scroll::Scroll;
use crate::files::client::{Client, Endpoint, collection_name};
use crate::files::export::describe_lost;
use crate::files::progress::{Progress, counted, print_line};
use crate::files::until_signal;

/// Bounds the work that a resume repeats. Each checkpoint takes four syncs.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(2);

#[derive(clap::Args)]
pub(crate) struct Options {
    /// A new or empty directory, or that of an interrupted backup.
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    /// Save only this collection: its name, an alias or @ID. May be repeated. By default, all collections are saved.
    #[arg(long = "collection", value_name = "NAME", value_parser = collection_name)]
    collections: Vec<String>,
    /// Save the intact points even if some are lost. By default, that fails.
    #[arg(long)]
    skip_lost: bool,
    #[command(flatten)]
    endpoint: Endpoint,
}

/// What a backup does about points that no copy has intact.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OnLost {
    Fail,
    Skip,
}

pub(in crate::files) async fn run(options: Options) -> anyhow::Result<()> {
    let failed = format!("cannot back up to {}", options.directory.display());
    until_signal(back_up(options)).await.context(failed)
}

async fn back_up(
    Options { directory, collections: mut requested, skip_lost, endpoint }: Options,
) -> anyhow::Result<()> {
    requested.sort();
    requested.dedup();
    let began_at = Time::from_timestamp_millis(i64::try_from(SystemClock.wall_ms())?).unwrap_or_default();
    let cluster = Cluster::connect(&endpoint).await?;
    let (directory, unfinished) = Directory::open(&directory)?;
    let resumed = match unfinished {
        Some(manifest) => resume(&directory, &cluster, &requested, manifest).await?,
        None => None,
    };
    let mut manifest = match resumed {
        Some(manifest) => manifest,
        None => {
            let collections = select(&cluster, &requested).await?;
            Manifest { cluster_id: cluster.id.clone(), began_at, requested, collections }
        }
    };
    directory.checkpoint(&manifest)?;
    let on_lost = if skip_lost { OnLost::Skip } else { OnLost::Fail };
    for index in 0..manifest.collections.len() {
        let Saved { collection, content, .. } = manifest.collections[index].clone();
        if !content.is_complete {
            let total = cluster.find(&format!("@{}", collection.id)).and_then(|one| one.vectors);
            let expected = total.map(|total| total.saturating_sub(content.points));
            let progress = Progress::start(&format!("{}: saved", collection.name)).of(expected);
            let client = cluster.client_of(collection.id);
            let saved = save_points(&directory, &mut manifest, index, client, on_lost, progress).await;
            saved
                .with_context(|| format!("stopped in {}, where the same command resumes", collection.name))?;
        }
    }
    directory.complete()?;
    print_line(&format!("{} is complete: {}", directory.path.display(), summary(&manifest)));
    Ok(())
}

/// Describes the `requested` collections, or all if none is requested.
async fn select(cluster: &Cluster, requested: &[String]) -> anyhow::Result<Vec<Saved>> {
    if let Some(name) = requested.iter().find(|name| cluster.find(name).is_none()) {
        bail!(
            "the cluster has no collection {name}: `ruvector-cluster collections list` shows its collections"
        );
    }
    let mut selected = Vec::new();
    for Collection { record, shards, .. } in &cluster.collections {
        let (name, is_requested) = (&record.name, requested.iter().any(|name| record.has_name(name)));
        if !is_requested && !requested.is_empty() {
            continue;
        }
        // Such a collection stays like that until it is dropped, and must not block the backups of the others.
        if record.state == CollectionState::Creating
            && let Some(error) = cluster.wait_for_creation(record.id).await?
        {
            ensure!(!is_requested, "the data nodes could not create {name}: {error}");
            print_line(&format!(
                "warning: {name} is left out, since the data nodes could not create it: {error}"
            ));
            continue;
        }
        let described = cluster.describe(record.id).await;
        let (layout, config) = described.with_context(|| format!("cannot read the config of {name}"))?;
        let mut collection = record.clone();
        if record.id.is_default() {
            collection.config = config;
        }
        selected.push(Saved { collection, shards: *shards, layout, content: Content::default() });
    }
    Ok(selected)
}

/// Checks an unfinished backup and its files. Returns `None` if it can never be finished, and has to start again.
async fn resume(
    directory: &Directory,
    cluster: &Cluster,
    requested: &[String],
    mut manifest: Manifest,
) -> anyhow::Result<Option<Manifest>> {
    ensure!(
        manifest.cluster_id == cluster.id,
        "it has an unfinished backup of another cluster: choose a new directory"
    );
    if manifest.requested != requested {
        let names = if manifest.requested.is_empty() {
            "all collections".into()
        } else {
            manifest.requested.join(", ")
        };
        bail!(
            "it has an unfinished backup of {names}: pass the same --collection options, or choose a new directory"
        );
    }
    for saved in manifest.collections.iter_mut().filter(|saved| saved.content != Content::default()) {
        if verify(&directory.path, saved).await.is_err() {
            print_line(&format!(
                "warning: the file of {} is damaged, so it is saved again",
                saved.collection.name
            ));
            saved.content = Content::default();
        }
    }
    let exists = |Saved { collection, .. }: &Saved| {
        cluster
            .find(&format!("@{}", collection.id))
            .is_some_and(|now| now.record.created == collection.created)
    };
    if let Some(gone) = manifest.collections.iter().find(|saved| !saved.content.is_complete && !exists(saved))
    {
        // Its aliases and its points may have moved to a collection that this backup lacks.
        print_line(&format!(
            "warning: {} was dropped before it was saved, so the backup starts again",
            gone.collection.name
        ));
        for saved in &manifest.collections {
            let path = saved.path_in(&directory.path);
            if path.exists() {
                std::fs::remove_file(path)?;
            }
        }
        return Ok(None);
    }
    print_line(&format!(
        "resuming the backup that began at {}, with {}",
        manifest.began_at,
        summary(&manifest)
    ));
    Ok(Some(manifest))
}

/// Saves the remaining points of the manifest's collection at `index`.
pub(super) async fn save_points(
    directory: &Directory,
    manifest: &mut Manifest,
    index: usize,
    client: Client,
    on_lost: OnLost,
    mut progress: Progress,
) -> anyhow::Result<()> {
    let saved = &manifest.collections[index];
    let mut writer = Writer::open(&directory.path, saved)?;
    let mut scroll = Scroll::start(client, saved.content.cursor.as_deref());
    let mut next_checkpoint = Instant::now();
    while let Some(page) = scroll.next_page().await? {
        if let Some(lost) = describe_lost(&page.lost) {
            ensure!(on_lost == OnLost::Skip, "{lost}; write them again, delete them, or pass --skip-lost");
            print_line(&format!("warning: {lost}"));
        }
        let (count, is_last) = (page.points.len(), page.next_cursor.is_none());
        writer.append(page)?;
        progress.advance(count, None);
        if is_last || Instant::now() >= next_checkpoint {
            manifest.collections[index].content = writer.sync()?;
            directory.checkpoint(manifest)?;
            next_checkpoint = Instant::now() + CHECKPOINT_INTERVAL;
        }
    }
    progress.finish("");
    Ok(())
}

fn summary(Manifest { collections, .. }: &Manifest) -> String {
    let sum = |field: fn(&Content) -> u64| collections.iter().map(|saved| field(&saved.content)).sum::<u64>();
    let (points, count) =
        (counted(sum(|one| one.points), "point"), counted(collections.len() as u64, "collection"));
    let text = format!("{points} in {count}, {:.1} MB", sum(|one| one.bytes) as f64 / 1e6);
    match sum(|one| one.lost) {
        0 => text,
        lost => format!("{text}, without {}", counted(lost, "lost point")),
    }
}
