//! Runs `restore`. It checks everything, creates the collections, writes their rows, and creates their aliases last. So an
//! application that uses an alias never sees a part of a collection.
//!
//! Invariants:
//! - All files and all existing collections are checked before the first change, and all obstacles are reported together.
//! - The rows that an existing collection lacks are listed before the first write, and no others are written. So a later delete
//!   of a row that it had stays in effect.
//! - A primary writes a listed row only if it is still absent, or still lost with the listed stamp. So no write is overwritten.
//! - The cluster records each collection's restore before the first write, and until its rows and aliases are complete.
//! - The backup is only read.
//! - With `--partition`, no other partition's rows in the cluster are read or written, and only its shards have to serve.
//!
//! A plain restore promises a collection that equals the backup, so each run compares them again. With `--missing`, the
//! collection is in use, so a resume continues with the first run's list.
//!
//! Caveat: a delete leaves no trace. A listed row comes back even if a client writes and deletes it before the restore reaches
//! it, or deletes it before an unacknowledged request is sent again.

mod compare;
mod destination;
mod list;
mod obstacles;
mod partition;
mod source;
mod tally;
mod target;
#[cfg(test)]
mod tests;
mod unfinished;
mod write;

use std::collections::BTreeSet;
use std::path::PathBuf;

use anyhow::{Context, anyhow, ensure};
use ruvector_cluster_protocol::ids::CollectionId;
use ruvector_cluster_protocol::wire::AliasChange;

use crate::catalog::history::is_far_smaller;
use crate::catalog::losses::Backup;
use crate::catalog::select::{self, Choice, Request};
use crate::catalog::{Catalog, Filter, NAMED_BACKUPS, identity};
use crate::client::{Endpoint, collection_name};
use crate::cluster::Cluster;
use crate::folder::Form;
use crate::kind::Kind;
use crate::manifest::Damaged;
use crate::pace::LoadLimits;
use crate::progress::{counted, print_line};
use crate::store::{self, Store, StoreOptions};
use crate::{UsageError, until_signal};
use compare::{OtherData, OtherRows};
use destination::Nodes;
use list::List;
use obstacles::Obstacles;
use source::Source;
use tally::Tally;
use target::Target;

#[derive(clap::Args)]
pub(crate) struct Options {
    /// A directory or s3://BUCKET/PREFIX, with one backup or a series. It is only read.
    #[arg(value_name = "TARGET")]
    target: store::Target,
    /// Restore only this collection: its name, an alias or @ID in the backup. May be repeated. By default, all are restored.
    #[arg(long = "collection", value_name = "NAME", value_parser = collection_name)]
    collections: Vec<String>,
    /// Restore one collection under this name, without its aliases.
    #[arg(long = "as", value_name = "NEW_NAME", value_parser = new_name)]
    new_name: Option<String>,
    /// Restore only this partition, without aliases. The other partitions may be in use. By default, it is restored in all
    /// collections that have partitions.
    #[arg(long, value_name = "NAME")]
    partition: Option<String>,
    /// Bring all deleted and lost rows back into collections that are in use. Overwrites nothing, and creates no collection or
    /// alias. An alias in --collection means the collection that has it now.
    #[arg(long)]
    missing: bool,
    /// Where to keep the list of missing rows that a resume of --missing needs. By default, in $TMPDIR or /var/tmp.
    #[arg(long, value_name = "DIR", env = "RUVECTOR_CLUSTER_WORK_DIR")]
    work_dir: Option<PathBuf>,
    #[command(flatten)]
    filter: Filter,
    #[command(flatten)]
    pace: LoadLimits,
    #[command(flatten)]
    store: StoreOptions,
    #[command(flatten)]
    endpoint: Endpoint,
}

fn new_name(text: &str) -> Result<String, String> {
    let name = collection_name(text).ok().filter(|name| !name.starts_with('@'));
    name.ok_or_else(|| "expected 1 to 64 characters from A-Z a-z 0-9 . _ -".to_owned())
}

/// The restore of one collection.
struct Job<'a> {
    source: Source<'a>,
    target: Target,
    /// The aliases that the target lacks.
    aliases: Vec<String>,
    /// What the collection lacks. `None` stands for all rows.
    list: Option<List>,
}

pub(crate) async fn run(kind: &'static dyn Kind, options: Options) -> anyhow::Result<()> {
    let failed = format!("cannot restore {}", options.target);
    let refused = |error: anyhow::Error| match error.downcast::<UsageError>() {
        Ok(usage) => anyhow!(usage).context(failed.clone()),
        Err(error) => anyhow!("{failed}: {error:#}\nnothing was written"),
    };
    let read = async { Catalog::read(Store::open(&options.target, &options.store)?).await };
    let catalog = until_signal(read).await.map_err(refused)?;
    let (cluster, mut jobs) = until_signal(prepare(kind, &catalog, &options)).await.map_err(refused)?;
    let result = until_signal(carry_out(&cluster, &mut jobs, &options)).await;
    let choices = || jobs.iter().map(|job| &job.source.choice);
    let tally = result.map_err(|error| {
        let newest = choices().map(|choice| choice.folder).max_by_key(|folder| folder.header.sequence);
        let pin = newest.filter(|folder| folder.form == Form::Series && options.filter.backup.is_none());
        let pin = pin
            .map(|folder| format!(", with `--backup {}` once the series has a newer one", folder.header.id));
        anyhow!(
            "{failed}: {error:#}\nthe restore is incomplete; the same command resumes it{}",
            pin.unwrap_or_default()
        )
    })?;
    ensure!(
        tally.unreadable == 0,
        "{failed}: left out {}, which the cluster may still repair with newer values: run the command again once \
         `ruvector-cluster health` reports them as repaired or lost",
        counted(tally.unreadable, &format!("unreadable {}", kind.noun()))
    );
    ensure!(
        tally.refused == 0,
        "{failed}: the data nodes refused {}, listed above, and have all others: once they accept those, \
         run the command again, with --missing if the collection is in use; to do without them, run `ruvector-cluster \
         collections abandon-restore NAME`",
        counted(tally.refused, kind.noun())
    );
    let rows = if options.missing {
        format!("brought back {}", counted(tally.restored, kind.noun()))
    } else {
        counted(choices().map(|choice| choice.totals.rows).sum(), kind.noun())
    };
    if options.missing && tally.restored == 0 && catalog.folders.len() > 1 {
        print_line(
            "note: a backup lacks what was deleted before it; `backups list` shows others for --backup",
        );
    }
    let oldest = choices().map(|choice| choice.folder.header.began_at).min();
    let end = choices().filter_map(|choice| choice.totals.ended_at).max().map(|time| format!(" to {time}"));
    let time = oldest.map(|time| format!(", as of {time}{}", end.unwrap_or_default())).unwrap_or_default();
    let partition =
        options.partition.as_ref().map(|name| format!(" of the partition {name:?}")).unwrap_or_default();
    print_line(&format!(
        "the restore is complete: {rows}{partition} in {}{time}",
        counted(jobs.len() as u64, "collection")
    ));
    Ok(())
}

/// Checks the backup and the cluster, and changes neither. The checks that read no rows come first.
async fn prepare<'a>(
    kind: &'static dyn Kind,
    catalog: &'a Catalog,
    options: &Options,
) -> anyhow::Result<(Cluster, Vec<Job<'a>>)> {
    let (connect, mut obstacles) = (Cluster::connect(kind, &options.endpoint), Obstacles::default());
    let (choices, cluster) = if options.missing {
        let cluster = connect.await?;
        (choose(kind, catalog, options, Some(&cluster), &mut obstacles)?, cluster)
    } else {
        let choices = choose(kind, catalog, options, None, &mut obstacles)?;
        (choices, connect.await.map_err(|error| obstacles.ending_with(error))?)
    };
    if !obstacles.is_empty() && options.filter.backup.is_none() {
        unfinished::print_resumes(&cluster, catalog);
    }
    let mut planned = Vec::new();
    for choice in choices {
        obstacles.check(unfinished::check_cluster(&cluster, &choice, options))?;
        let target = Target::choose(&cluster, &choice, &mut obstacles).await?;
        let aliases = target::missing_aliases(&cluster, &choice.name, &choice.aliases, &mut obstacles);
        planned.push((choice, target, aliases));
    }
    obstacles.preview();
    let (mut jobs, mut has_rows) = (Vec::new(), false);
    for (mut choice, target, aliases) in planned {
        let older =
            choice.earlier.iter().rfind(|older| identity(older.record) == identity(&choice.saved.collection));
        let remedy = older.map(|older| format!("; `--backup {}` uses an older one", older.id()));
        let explain = |error: anyhow::Error| match &remedy {
            Some(remedy) if error.is::<Damaged>() => anyhow!("{error:#}{remedy}"),
            Some(_) | None => error,
        };
        if choice.partition.is_some() && options.filter.backup.is_some() {
            // Counting a partition reads from each earlier backup, and the user has already chosen.
            choice.earlier.clear();
        }
        let opened = Source::open(catalog, choice, options.pace, kind.noun()).await;
        has_rows |= !opened.as_ref().is_ok_and(|source| source.choice.totals.rows == 0);
        let Some(source) = obstacles.check(opened.map_err(explain))? else { continue };
        for peak in source.choice.peaks() {
            print_line(&format!("warning: {}", describe_fuller(&source, &peak)));
        }
        if obstacles.check(unfinished::check_record(&source.choice, options))?.is_none() {
            continue;
        }
        let list =
            obstacles.check(list_rows(&cluster, target.as_ref(), &source, options).await.map_err(explain))?;
        print_newest_fuller(&source, list.as_ref().and_then(Option::as_ref), options);
        jobs.extend(target.zip(list).map(|(target, list)| Job { source, target, aliases, list }));
    }
    if let Some(partition) = options.partition.as_ref().filter(|_| !has_rows && obstacles.is_empty()) {
        obstacles.add(format!(
            "the backup has no {} of the partition {partition:?}: check the name, or choose an earlier backup with --backup",
            kind.noun()
        ));
    }
    obstacles.into_result().map(|()| (cluster, jobs))
}

/// Without a large loss, names the newest backup that has more rows than the chosen one. `list` has what the collection lacks.
fn print_newest_fuller(source: &Source<'_>, list: Option<&List>, options: &Options) {
    let choice = &source.choice;
    let Some(fuller) = choice.earlier.iter().rfind(|earlier| earlier.rows > choice.totals.rows) else {
        return;
    };
    if !choice.peaks().is_empty() {
        return;
    }
    let line = describe_fuller(source, fuller);
    if options.filter.backup.is_none() && list.is_some_and(List::is_empty) {
        print_line(&format!(
            "warning: {line}; the newest has nothing to restore, and may have been made after a loss or during an unfinished restore"
        ));
    } else {
        print_line(&line);
    }
}

fn describe_fuller(Source { choice, noun, .. }: &Source<'_>, fuller: &Backup<'_>) -> String {
    let scope = if choice.partition.is_some() { " of the partition" } else { "" };
    format!(
        "{}: an earlier backup has {}{scope} instead of {}: `--backup {}`",
        choice.name,
        counted(fuller.rows, noun),
        choice.totals.rows,
        fuller.id()
    )
}

/// Verifies the files, and lists what `target` lacks. It is `None` if the cluster can't take the collection.
async fn list_rows(
    cluster: &Cluster,
    target: Option<&Target>,
    source: &Source<'_>,
    options: &Options,
) -> anyhow::Result<Option<List>> {
    match target {
        Some(&Target::Existing { id, .. }) if options.missing => {
            list_missing(cluster, id, source, options).await.map(Some)
        }
        Some(&Target::Existing { id, .. }) => list_rest(cluster, id, source, options).await.map(Some),
        Some(Target::New(_)) | None => {
            if target.is_some() && source.has_spread_partition().await? {
                print_line(&format!(
                    "warning: a partition that was spread starts in one shard of {}, and the restore does not wait for splits: if \
                     it needs more than a quarter of a node's free memory or disk, lower split_interval_ms and pass --max-rate",
                    source.choice.name
                ));
            }
            source.verify().await.map(|()| None)
        }
    }
}

/// Chooses a backup of each collection, and prints which. `serving` is the cluster, with `--missing`.
fn choose<'a>(
    kind: &dyn Kind,
    catalog: &'a Catalog,
    options: &Options,
    serving: Option<&Cluster>,
    obstacles: &mut Obstacles,
) -> anyhow::Result<Vec<Choice<'a>>> {
    let mut filter = options.filter.clone();
    // A plain restore has no such default: a new, empty cluster may already have added a backup of itself to the series.
    if filter.backup.is_none() && filter.cluster.is_none() {
        let has_backups = |id: &String| catalog.folders.iter().any(|folder| folder.header.cluster_id == *id);
        filter.cluster = serving.map(|cluster| cluster.id.clone()).filter(has_backups);
    }
    let request = Request {
        program: kind.program(),
        collections: &options.collections,
        new_name: options.new_name.as_deref(),
        partition: options.partition.as_deref(),
        is_pinned: filter.backup.is_some(),
        serving: serving.map(|cluster| cluster.collections.iter().map(|one| &one.record).collect()),
        unreadable: catalog.unreadable.last().map(String::as_str),
    };
    let history = catalog.history(&filter)?;
    if let Some((cluster, last)) = serving.zip(history.last())
        && cluster.id != last.header.cluster_id
    {
        print_line(&format!(
            "warning: the backup is of another cluster, {}, and this is {}: --missing adds every {} that this one lacks",
            last.header.cluster_id,
            cluster.id,
            kind.noun()
        ));
    }
    let selection = select::select(&history, &request)?;
    selection.obstacles.into_iter().for_each(|obstacle| obstacles.add(obstacle));
    for warning in &selection.warnings {
        print_line(&format!("warning: {warning}"));
    }
    for Choice { folder, name, totals, without_loss, .. } in &selection.choices {
        if folder.form == Form::Series {
            let end = totals.ended_at.map(|time| format!(" to {time}")).unwrap_or_default();
            print_line(&format!(
                "{name}: using the backup {} of {}{end}",
                folder.header.id, folder.header.began_at
            ));
        }
        if totals.lost > 0 {
            let lost = counted(totals.lost, &format!("lost {}", kind.noun()));
            let remedy =
                without_loss.map(|id| format!("; an older one lacks none: `--missing --backup {id}`"));
            print_line(&format!("warning: the backup of {name} lacks {lost}{}", remedy.unwrap_or_default()));
        }
    }
    Ok(selection.choices)
}

/// Verifies the files, and lists what a plain restore has to add to the collection `id`.
async fn list_rest(
    cluster: &Cluster,
    id: CollectionId,
    source: &Source<'_>,
    options: &Options,
) -> anyhow::Result<List> {
    let (choice, nodes) = (&source.choice, Nodes::of(cluster, id).await?);
    let is_pinned = options.filter.backup.is_some();
    let mut list = List::temporary(options.work_dir.as_deref(), source.origin());
    let saved = &choice.saved.collection;
    // A restore of a collection that was dropped began with the backup of its predecessor.
    let mut earlier = Vec::from_iter(choice.earlier.iter().rev());
    earlier.retain(|one| identity(one.record) == identity(saved) || one.record.name == saved.name);
    match compare::list_missing(source, &nodes, &mut list, OtherRows::Refused).await {
        Err(error) if error.is::<OtherData>() && !is_pinned && !earlier.is_empty() => {
            // A restore creates its collection, so the backups that list it are newer than the one that the restore began with.
            let target = cluster.find(&choice.name);
            earlier.sort_by_key(|one| {
                target.is_some_and(|target| one.folder.header.had(&target.record) == Some(true))
            });
            let options = Vec::from_iter(
                earlier.iter().take(NAMED_BACKUPS).map(|one| format!("`--backup {}`", one.id())),
            );
            return Err(anyhow!(
                "{error}; to resume a restore that began before the newest backup, name the one that it used, such as {}",
                options.join(" or ")
            ));
        }
        listed => listed?,
    }
    let is_original = choice.folder.header.cluster_id == cluster.id && saved.id == id;
    if is_original && !is_pinned && list.is_empty() {
        unfinished::check_unchanged(cluster, choice, options)?;
    }
    Ok(list)
}

/// Lists the rows that the collection `id` lacks, or opens the list of an unfinished `--missing`. Either verifies the files.
async fn list_missing(
    cluster: &Cluster,
    id: CollectionId,
    source: &Source<'_>,
    options: &Options,
) -> anyhow::Result<List> {
    let Choice { folder, saved, name, .. } = &source.choice;
    let (work_dir, nodes) = (options.work_dir.as_deref(), Nodes::of(cluster, id).await?);
    if options.new_name.is_none() && folder.header.cluster_id == cluster.id && saved.collection.id != id {
        print_line(&format!("warning: {name} was dropped and created again since this backup"));
    }
    let mut list = List::durable(work_dir, &cluster.id, id, source.origin())?;
    if list.origin() != &source.origin() {
        // A backup that was made since the first run lacks the very rows that are missing.
        let (earlier, original) = (&list.origin().backup, &saved.collection.name);
        ensure!(
            options.filter.backup.is_some() || folder.form != Form::Series,
            "a restore of {name} from the backup {earlier} is unfinished: resume it with `--collection {original} --backup \
             {earlier}`, or abandon it with `--collection {original} --backup {}`",
            folder.header.id
        );
        list.reset(source.origin())?;
    }
    if list.is_sealed() {
        print_line(&format!(
            "{name}: resuming with the list of an earlier run; for {}s that went missing since then, run the command once more",
            source.noun
        ));
        source.verify().await?;
    } else {
        compare::list_missing(source, &nodes, &mut list, OtherRows::Allowed).await?;
    }
    Ok(list)
}

async fn carry_out(cluster: &Cluster, jobs: &mut [Job<'_>], options: &Options) -> anyhow::Result<Tally> {
    jobs.iter_mut().filter_map(|job| job.list.as_mut()).try_for_each(List::seal)?;
    let (mut ids, mut total) = (Vec::new(), Tally::default());
    for Job { source, target, .. } in &*jobs {
        let Choice { saved, name, .. } = &source.choice;
        let id =
            target.create(cluster, saved, name).await.with_context(|| format!("cannot create {name}"))?;
        unfinished::begin(cluster, id, &source.choice, options).await?;
        ids.push(id);
    }
    let mut complete = BTreeSet::new();
    for (Job { source, list, aliases, .. }, id) in jobs.iter_mut().zip(&ids) {
        let nodes = Nodes::of(cluster, *id).await?;
        let written = write::write_rows(source, &nodes, list.as_mut()).await;
        let tally = written.with_context(|| format!("cannot write to {}", source.choice.name))?;
        let rows = source.choice.totals.rows;
        let is_partial = tally.unreadable > 0 || is_far_smaller(rows.saturating_sub(tally.refused), rows);
        if is_partial && !aliases.is_empty() {
            let name = &source.choice.name;
            print_line(&format!(
                "warning: {name} is incomplete, so it does not get its aliases: {}",
                aliases.join(", ")
            ));
            aliases.clear();
        }
        if tally.unreadable == 0 && tally.refused == 0 {
            complete.insert(*id);
        }
        total += tally;
    }
    for (job, id) in jobs.iter().zip(&ids).filter(|(job, _)| !job.aliases.is_empty()) {
        let (to, name) = (format!("@{id}"), &job.source.choice.name);
        let changes: Vec<_> =
            job.aliases.iter().map(|alias| AliasChange::new(alias, None, Some(&to))).collect();
        let changed = cluster.control.change_aliases(&changes).await;
        changed.with_context(|| format!("cannot create the aliases of {name}"))?;
        print_line(&format!("{name}: restored its aliases: {}", job.aliases.join(", ")));
    }
    for (job, id) in jobs.iter().zip(ids).filter(|(_, id)| complete.contains(id)) {
        unfinished::end(cluster, id, &job.source.choice, options).await?;
    }
    // Until now, a resume needed even the lists of the finished collections, or it would have listed their rows again.
    jobs.iter_mut().filter_map(|job| job.list.take()).try_for_each(List::remove)?;
    Ok(total)
}
