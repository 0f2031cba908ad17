//! Runs `vector-node restore`. It checks everything, creates the collections, writes their points, and creates their aliases
//! last. So an application that uses an alias never sees a part of a collection.

use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, bail};
use ruvector_cluster_protocol::ids::CollectionId;
use ruvector_cluster_protocol::wire::AliasChange;

use super::cluster::Cluster;
use super::manifest::{Manifest, Saved};
use super::point_file::{Reader, verify};
use super::target::{Target, count_restored, create_collection, require_creation};
use crate::files::batch::Encoding;
use crate::files::client::{Client, Endpoint, collection_name};
use crate::files::import::Import;
use crate::files::progress::{Progress, counted, print_line};
use crate::files::{UsageError, until_signal};

#[derive(clap::Args)]
pub(crate) struct Options {
    /// The directory of a complete backup. It is only read.
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    /// Restore only this collection: its name, an alias or @ID in the backup. May be repeated. By default, all are restored.
    #[arg(long = "collection", value_name = "NAME", value_parser = collection_name)]
    collections: Vec<String>,
    /// Restore one collection under this name, without its aliases.
    #[arg(long = "as", value_name = "NEW_NAME", value_parser = new_name)]
    new_name: Option<String>,
    #[command(flatten)]
    endpoint: Endpoint,
}

fn new_name(text: &str) -> Result<String, String> {
    let name = collection_name(text).ok().filter(|name| !name.starts_with('@'));
    name.ok_or_else(|| "expected 1 to 64 characters from A-Z a-z 0-9 . _ -".to_owned())
}

/// The restore of one collection.
struct Job<'a> {
    saved: &'a Saved,
    name: &'a str,
    target: Target,
    /// The aliases that the target lacks.
    aliases: Vec<&'a str>,
    /// How many of the backup's first points the target has.
    restored: u64,
}

pub(in crate::files) async fn run(options: Options) -> anyhow::Result<()> {
    let failed = format!("cannot restore {}", options.directory.display());
    let manifest = Manifest::of_complete_backup(&options.directory).context(failed.clone())?;
    let selected = select(&manifest, &options).context(failed.clone())?;
    let (cluster, jobs) = until_signal(prepare(&selected, &options)).await.map_err(|error| match error
        .downcast::<UsageError>(
    ) {
        Ok(usage) => anyhow!(usage).context(failed.clone()),
        Err(error) => anyhow!("{failed}: {error:#}\nnothing was written"),
    })?;
    let result = until_signal(carry_out(&cluster, &jobs, &options.directory)).await;
    result.map_err(|error| {
        anyhow!("{failed}: {error:#}\nthe restore is incomplete; the same command resumes it")
    })?;
    let points = counted(selected.iter().map(|saved| saved.content.points).sum(), "point");
    let collections = counted(selected.len() as u64, "collection");
    print_line(&format!("the restore is complete: {points} in {collections}, as of {}", manifest.began_at));
    Ok(())
}

fn select<'a>(manifest: &'a Manifest, options: &Options) -> Result<Vec<&'a Saved>, UsageError> {
    let (all, requested) = (&manifest.collections, &options.collections);
    let names = all.iter().map(|saved| saved.collection.name.as_str()).collect::<Vec<_>>().join(", ");
    if let Some(name) = requested.iter().find(|name| !all.iter().any(|saved| saved.collection.has_name(name)))
    {
        return Err(UsageError(format!("the backup has no collection {name}; it has: {names}")));
    }
    let is_selected = |Saved { collection, content, .. }: &&Saved| {
        if requested.is_empty() {
            // An unused `default` must not force the target's data nodes to have the source's --dimensions.
            !collection.id.is_default() || content.points > 0 || !collection.aliases.is_empty()
        } else {
            requested.iter().any(|name| collection.has_name(name))
        }
    };
    let selected: Vec<&Saved> = all.iter().filter(is_selected).collect();
    if options.new_name.is_some() && selected.len() != 1 {
        return Err(UsageError(format!(
            "--as renames one collection: choose it with --collection from: {names}"
        )));
    }
    Ok(selected)
}

/// Checks the backup and the cluster, and changes nothing. The checks that read no points come first.
async fn prepare<'a>(
    selected: &[&'a Saved],
    options: &'a Options,
) -> anyhow::Result<(Cluster, Vec<Job<'a>>)> {
    let (cluster, mut jobs) = (Cluster::connect(&options.endpoint).await?, Vec::new());
    for &saved in selected {
        let name = options.new_name.as_deref().unwrap_or(&saved.collection.name);
        let target = Target::choose(&cluster, saved, name).await?;
        let aliases = if options.new_name.is_some() { Vec::new() } else { missing_aliases(&cluster, saved)? };
        jobs.push(Job { saved, name, target, aliases, restored: 0 });
    }
    for saved in selected {
        verify(&options.directory, saved).await?;
    }
    for job in &mut jobs {
        if let Target::Existing { id, .. } = job.target {
            job.restored =
                count_restored(cluster.client_of(id), &options.directory, job.saved, job.name).await?;
        }
    }
    Ok((cluster, jobs))
}

/// Fails if another collection has one of the aliases. A restore never takes a name away from a collection.
fn missing_aliases<'a>(cluster: &Cluster, saved: &'a Saved) -> anyhow::Result<Vec<&'a str>> {
    let (name, mut missing) = (&saved.collection.name, Vec::new());
    for alias in &saved.collection.aliases {
        match cluster.find(alias).map(|owner| &owner.record.name) {
            None => missing.push(alias.as_str()),
            Some(owner) if owner == name => {}
            Some(owner) => bail!(
                "{alias} is an alias of {name} in the backup, but refers to {owner} in the cluster: free that name, or \
                 restore {name} without its aliases with `--collection {name} --as {name}`"
            ),
        }
    }
    Ok(missing)
}

async fn carry_out(cluster: &Cluster, jobs: &[Job<'_>], directory: &Path) -> anyhow::Result<()> {
    let mut ids = Vec::new();
    for job in jobs {
        ids.push(create(cluster, job).await.with_context(|| format!("cannot create {}", job.name))?);
    }
    for (&Job { saved, name, restored, .. }, id) in jobs.iter().zip(&ids) {
        let written = write_points(cluster.client_of(*id), directory, saved, name, restored).await;
        written.with_context(|| format!("cannot write to {name}"))?;
    }
    for (job, id) in jobs.iter().zip(ids).filter(|(job, _)| !job.aliases.is_empty()) {
        let (to, name) = (format!("@{id}"), job.name);
        let changes: Vec<_> =
            job.aliases.iter().map(|alias| AliasChange::new(alias, None, Some(&to))).collect();
        let changed = cluster.control.change_aliases(&changes).await;
        changed.with_context(|| format!("cannot create the aliases of {name}"))?;
        print_line(&format!("{name}: restored its aliases: {}", job.aliases.join(", ")));
    }
    Ok(())
}

/// Creates the target unless it exists, and returns its id.
async fn create(cluster: &Cluster, job: &Job<'_>) -> anyhow::Result<CollectionId> {
    let request = match &job.target {
        Target::Existing { id, differences } => {
            if !differences.is_empty() {
                print_line(&format!(
                    "warning: {} keeps its own settings, which differ from the backup's: {}",
                    job.name,
                    differences.join(", ")
                ));
            }
            return Ok(*id);
        }
        Target::New(request) => request,
    };
    let record = create_collection(cluster, request).await?;
    if job.saved.collection.split_auto && !record.split_auto {
        print_line(&format!("warning: {} has no split_auto, since the control nodes are too old", job.name));
    }
    let (name, factor, original) =
        (job.name, record.replication_factor, job.saved.collection.replication_factor);
    if factor < original {
        print_line(&format!(
            "warning: {name} has a replication factor of {factor} instead of {original}, since too few data nodes can hold \
             it: add nodes, and raise its factor and min_in_sync with `ruvector-cluster collections set`"
        ));
    }
    require_creation(cluster, &record).await.map(|()| record.id)
}

/// Writes the points of `saved`, except for the first `restored`.
pub(super) async fn write_points(
    client: Client,
    directory: &Path,
    saved: &Saved,
    name: &str,
    restored: u64,
) -> anyhow::Result<()> {
    if saved.content.lost > 0 {
        print_line(&format!(
            "warning: the backup of {name} lacks {}",
            counted(saved.content.lost, "lost point")
        ));
    }
    let progress = Progress::start(&format!("{name}: restored")).of(Some(saved.content.points - restored));
    let nodes = client.count_of_nodes();
    let mut import = Import::new(client, None, progress).for_nodes(nodes);
    if restored < saved.content.points {
        // `skip` would also skip an error.
        let rest = (0..)
            .zip(Reader::open(directory, saved)?)
            .filter(move |(row, point)| *row >= restored || point.is_err());
        import.write(Box::new(rest.map(|(_, point)| point)), Encoding::Base64, (), |(), _| ()).await?;
    }
    import.progress.finish(&if restored > 0 {
        format!("; it already had {restored}")
    } else {
        String::new()
    });
    Ok(())
}
