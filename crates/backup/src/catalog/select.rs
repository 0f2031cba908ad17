//! Decides which collections to restore, from which backups, and with which aliases. This module does no I/O.
//!
//! In a series, the rows of two collections may come from different backups, whose names and aliases disagree. So the headers
//! alone say which collections exist and who has each alias, and the newest one counts. The rows then come from the newest
//! complete backup of that same collection, and never from an earlier collection of the same name.
//!
//! Invariant: the chosen collections existed together, and had the chosen aliases then.

use std::collections::BTreeSet;

use anyhow::{bail, ensure};
use ruvector_cluster_protocol::hashing::Partition;
use ruvector_cluster_protocol::wire::CollectionRecord;

use super::history::{backups_of, gained_aliases, has_same_names, is_far_smaller, names_of, share_a_name};
use super::losses::{Backup, backups_where, losses};
use super::{NAMED_BACKUPS, complete_in, identity};
use crate::UsageError;
use crate::folder::Folder;
use crate::manifest::{Header, Other, Saved, Totals};
use crate::progress::counted;

#[derive(Default)]
pub(crate) struct Request<'a> {
    /// The program that runs the command.
    pub(crate) program: &'a str,
    pub(crate) collections: &'a [String],
    pub(crate) new_name: Option<&'a str>,
    pub(crate) partition: Option<&'a str>,
    /// Whether `--backup` has named the last backup. Only its own collections count then.
    pub(crate) is_pinned: bool,
    /// The cluster's collections, with `--missing`.
    pub(crate) serving: Option<Vec<&'a CollectionRecord>>,
    /// The id of the newest backup whose header can't be read.
    pub(crate) unreadable: Option<&'a str>,
}

#[derive(Default)]
pub(crate) struct Selection<'a> {
    pub(crate) choices: Vec<Choice<'a>>,
    pub(crate) warnings: Vec<String>,
    /// Why some collections have no choice. The restore must not begin then.
    pub(crate) obstacles: Vec<String>,
}

/// A complete backup of one collection, and the names to restore it under.
pub(crate) struct Choice<'a> {
    pub(crate) folder: &'a Folder,
    pub(crate) saved: &'a Saved,
    pub(crate) totals: Totals,
    /// The id of its newest complete backup without skipped rows.
    pub(crate) without_loss: Option<&'a str>,
    /// The earlier complete backups of the collection, and those under one of its names, oldest first.
    pub(crate) earlier: Vec<Backup<'a>>,
    pub(crate) name: String,
    pub(crate) aliases: Vec<String>,
    /// If set, only its rows are restored.
    pub(crate) partition: Option<Partition>,
}

/// `history` has the backups of one cluster, oldest first. Fails only if the request makes no sense for them.
pub(crate) fn select<'a>(history: &[&'a Folder], request: &Request<'_>) -> anyhow::Result<Selection<'a>> {
    let first = if request.is_pinned { history.len().saturating_sub(1) } else { 0 };
    let (current, dropped) = replay(&history[first..]);
    let (mut selection, mut incomplete) = (Selection::default(), Vec::new());
    let Selection { choices, warnings, obstacles } = &mut selection;
    let is_all = request.collections.is_empty();
    let wanted = if is_all {
        warnings.extend(unsaved_aliases(&history[first..], &current));
        let saved = Vec::from_iter(dropped.iter().filter(|record| !backups_of(history, record).is_empty()));
        request.with_partitions(all(&current, &saved, request, warnings)?, warnings)?
    } else {
        named(&current, &dropped, request)?
    };
    for record in wanted {
        let is_gone = is_all && history.last().is_some_and(|last| last.header.had(record) == Some(false));
        match newest_complete(history, record, request, warnings) {
            // An unused `default` must not force the target's data nodes to have the source's layout.
            Ok(Some(choice))
                if is_all
                    && record.id.is_default()
                    && choice.totals.rows == 0
                    && record.aliases.is_empty() =>
            {
                warnings.extend(choice.peaks().first().map(describe_emptied));
            }
            Ok(Some(choice)) => choices.push(choice),
            Ok(None) | Err(_) if is_gone => {
                warnings
                    .push(format!("left out {}, which was dropped, and has no usable backup", record.name));
            }
            Ok(None) => incomplete.push(record.name.as_str()),
            Err(obstacle) => obstacles.push(obstacle),
        }
    }
    if !incomplete.is_empty() {
        obstacles.push(describe_incomplete(history, &incomplete, choices, request));
    }
    if request.new_name.is_some() && choices.len() != 1 {
        ensure!(obstacles.is_empty(), obstacles.join("\n"));
        bail!(UsageError(format!(
            "--as renames one collection: choose it with --collection from: {}",
            names(&current)
        )));
    }
    let mut taken = BTreeSet::new();
    for mut choice in std::mem::take(choices) {
        let program = &choice.folder.header.program;
        ensure!(
            program == request.program,
            "it is a backup of {program}: restore it with `{program} restore`"
        );
        request.narrow(&mut choice)?;
        if let Err(obstacle) = request.rename(&mut choice) {
            obstacles.push(obstacle.to_string());
            continue;
        }
        if let Some(name) =
            choice.aliases.iter().chain([&choice.name]).find(|name| !taken.insert((*name).clone()))
        {
            bail!(UsageError(format!(
                "two of the collections have the name {name}: restore one of them with --as"
            )));
        }
        choices.push(choice);
    }
    Ok(selection)
}

/// Returns the newest collections that are known to have existed together, and those that were dropped before, oldest first.
fn replay(history: &[&Folder]) -> (Vec<CollectionRecord>, Vec<CollectionRecord>) {
    let (mut current, mut dropped) = (Vec::<CollectionRecord>::new(), Vec::<CollectionRecord>::new());
    for Folder { header, .. } in history {
        // A backup of some collections only adds newer rows, unless it brings a collection or an alias that the others may never
        // have seen. Then they keep only the names that they still had.
        let is_known = |record: &CollectionRecord| current.iter().any(|known| has_same_names(known, record));
        let others = header.others.as_ref().filter(|_| !header.collections.iter().all(is_known));
        let still_has = |record: &CollectionRecord, name: &String| {
            let has =
                |other: &Other| (other.id, other.created) == identity(record) && other.names.contains(name);
            others.is_none_or(|others| others.iter().any(has))
        };
        let listed: BTreeSet<_> = header.collections.iter().map(identity).collect();
        let taken: BTreeSet<&String> = header.collections.iter().flat_map(names_of).collect();
        for known in [&mut current, &mut dropped] {
            known.retain(|record| !listed.contains(&identity(record)));
            known.iter_mut().for_each(|record| record.aliases.retain(|alias| !taken.contains(alias)));
        }
        dropped.extend(current.extract_if(.., |record| {
            header.requested.is_empty() || taken.contains(&record.name) || !still_has(record, &record.name)
        }));
        for record in &mut current {
            let aliases = record.aliases.iter().filter(|alias| still_has(record, alias)).cloned().collect();
            record.aliases = aliases;
        }
        current.extend(header.collections.iter().cloned());
    }
    (current, dropped)
}

/// Warns of each alias that has moved from a saved collection to one that no backup has with it.
fn unsaved_aliases(history: &[&Folder], current: &[CollectionRecord]) -> Vec<String> {
    let mut warnings = Vec::new();
    for Other { names, .. } in
        history.last().and_then(|last| last.header.others.as_ref()).into_iter().flatten()
    {
        for alias in names.iter().skip(1).filter(|alias| !current.iter().any(|record| record.has_name(alias)))
        {
            if let Some(owner) = listed_records(history).rfind(|record| record.has_name(alias)) {
                warnings.push(format!(
                    "left out the alias {alias}, which moved from {} to {}",
                    owner.name, names[0]
                ));
            }
        }
    }
    warnings
}

fn describe_emptied(peak: &Backup<'_>) -> String {
    let rows = counted(peak.rows, "row");
    format!(
        "left out {}, which is empty, but an earlier backup has {rows}: `--backup {}`",
        peak.record.name,
        peak.id()
    )
}

fn listed_records<'a>(history: &[&'a Folder]) -> impl DoubleEndedIterator<Item = &'a CollectionRecord> {
    history.iter().copied().flat_map(|folder| &folder.header.collections)
}

fn describe_incomplete(
    history: &[&Folder],
    names: &[&str],
    choices: &[Choice<'_>],
    request: &Request<'_>,
) -> String {
    let mut text = format!(
        "the backup of {} is incomplete, or --keep has removed it: repeat an interrupted `{} backup` to finish it",
        names.join(", "),
        request.program
    );
    let is_whole = |folder: &Folder| {
        let records = &folder.header.collections;
        let has = |name: &&str| records.iter().any(|record| record.name == *name);
        !records.is_empty()
            && (request.collections.is_empty() || names.iter().all(has))
            && records.iter().all(|record| complete_in(folder, record).is_some())
    };
    if let Some(older) = history.iter().rev().skip(1).find(|folder| is_whole(folder)) {
        text += &format!(", or use an older backup with `--backup {}`", older.header.id);
    }
    if !choices.is_empty() {
        let options = Vec::from_iter(choices.iter().map(|choice| format!("--collection {}", choice.name)));
        text += &format!(", or restore the complete collections with `{}`", options.join(" "));
    }
    text
}

/// Returns the collections to restore without `--collection`, and adds a warning for each other one.
fn all<'a>(
    current: &'a [CollectionRecord],
    dropped: &[&CollectionRecord],
    request: &Request<'_>,
    warnings: &mut Vec<String>,
) -> anyhow::Result<Vec<&'a CollectionRecord>> {
    for CollectionRecord { name, id, .. } in dropped {
        warnings.push(format!(
            "left out {name} (@{id}), which only older backups have: `--collection @{id}` selects it"
        ));
    }
    let Some(serving) = request.serving.as_ref().filter(|_| request.new_name.is_none()) else {
        return Ok(current.iter().collect());
    };
    let (present, absent): (Vec<&CollectionRecord>, Vec<&CollectionRecord>) =
        current.iter().partition(|record| serving.iter().any(|other| other.name == record.name));
    ensure!(
        !present.is_empty(),
        "the cluster has none of {}: restore them without --missing",
        names(current)
    );
    for CollectionRecord { name, .. } in absent {
        warnings.push(format!("left out {name}, which the cluster lacks: restore it without --missing"));
    }
    Ok(present)
}

/// Returns the collections that `--collection` names.
fn named<'a>(
    current: &'a [CollectionRecord],
    dropped: &'a [CollectionRecord],
    request: &Request<'_>,
) -> Result<Vec<&'a CollectionRecord>, UsageError> {
    let mut records = Vec::new();
    for name in request.collections {
        // The alias may have moved since the backup, and the user means the collection that serves it.
        let owner = request.serving.iter().flatten().find(|record| record.aliases.contains(name));
        let name = owner.filter(|_| request.new_name.is_none()).map_or(name, |record| &record.name);
        let Some(record) = current.iter().chain(dropped.iter().rev()).find(|record| record.has_name(name))
        else {
            return Err(UsageError(format!(
                "the backup has no collection {name}; it has: {}",
                names(current)
            )));
        };
        if !records.contains(&record) {
            records.push(record);
        }
    }
    Ok(records)
}

/// Fails if the collection's newest backup is unusable, and the user must decide whether an older one will do.
fn newest_complete<'a>(
    history: &[&'a Folder],
    record: &CollectionRecord,
    request: &Request<'_>,
    warnings: &mut Vec<String>,
) -> Result<Option<Choice<'a>>, String> {
    let (name, backups) = (&record.name, backups_of(history, record));
    let complete =
        backups.iter().rev().filter_map(|&(position, entry)| Some((position, entry, entry.totals?)));
    let newest = complete.clone().next();
    let newer = &history[newest.map_or(0, |(position, ..)| position + 1)..];
    let remedy = newest
        .map(|(position, ..)| format!("; `--backup {}` uses an older one", history[position].header.id));
    let remedy = remedy.unwrap_or_default();
    if let Some((_, error)) =
        newer.iter().flat_map(|folder| &folder.damaged).rfind(|(id, _)| *id == record.id)
    {
        return Err(format!("{error:#}{remedy}"));
    }
    let Some((position, entry, totals)) = newest else { return Ok(None) };
    let (folder, mut doubts) = (history[position], Vec::new());
    if let Some(unreadable) =
        request.unreadable.filter(|id| !request.is_pinned && *id > folder.header.id.as_str())
    {
        doubts.push(format!("the unreadable backup {unreadable} may have newer rows of {name}"));
    }
    let restores_aliases =
        request.new_name.is_none() && request.partition.is_none() && request.serving.is_none();
    for alias in gained_aliases(record, entry).into_iter().filter(|_| restores_aliases) {
        if listed_records(history).any(|other| identity(other) != identity(record) && other.has_name(alias)) {
            doubts.push(format!(
                "{name} has no complete backup since it got the alias {alias}, and may be half built"
            ));
        }
    }
    if !doubts.is_empty() && !request.is_pinned {
        return Err(doubts.join("; ") + &remedy);
    }
    warnings.extend(doubts);
    let lacks_it = |header: &&Header| {
        header.meant_to_save(record.id) == Some(true)
            && header.collections.iter().any(|one| one.id == record.id)
    };
    if let Some(header) = newer.iter().map(|folder| &folder.header).rfind(lacks_it) {
        warnings.push(format!("the backup {} lacks {name}, so its rows come from an older one", header.id));
    }
    let is_related =
        |other: &CollectionRecord| identity(other) == identity(record) || share_a_name(record, other);
    let header_at = |position: usize| -> &'a Header { &history[position].header };
    Ok(Some(Choice {
        folder,
        saved: &entry.saved,
        totals,
        without_loss: complete
            .clone()
            .find(|(.., all)| all.lost == 0)
            .map(|(at, ..)| header_at(at).id.as_str()),
        earlier: backups_where(&history[..position], is_related),
        name: name.clone(),
        aliases: record.aliases.clone(),
        partition: None,
    }))
}

impl<'a> Choice<'a> {
    pub(crate) fn backup(&self) -> Backup<'a> {
        Backup { folder: self.folder, record: &self.saved.collection, rows: self.totals.rows }
    }

    /// Returns the peaks of the latest large losses that have far more rows than the chosen backup, newest first.
    pub(crate) fn peaks(&self) -> Vec<Backup<'a>> {
        let all = Vec::from_iter(self.earlier.iter().copied().chain([self.backup()]));
        let peaks = losses(&all).into_iter().rev().map(|loss| loss.peak);
        peaks.filter(|peak| is_far_smaller(self.totals.rows, peak.rows)).take(NAMED_BACKUPS).collect()
    }
}

impl Request<'_> {
    /// With `--partition`, leaves out the collections without partitions, and adds a warning for them.
    fn with_partitions<'a>(
        &self,
        records: Vec<&'a CollectionRecord>,
        warnings: &mut Vec<String>,
    ) -> Result<Vec<&'a CollectionRecord>, UsageError> {
        if self.partition.is_none() {
            return Ok(records);
        }
        let (partitioned, plain): (Vec<&CollectionRecord>, Vec<&CollectionRecord>) =
            records.into_iter().partition(|record| record.partition_separator.is_some());
        if partitioned.is_empty() {
            return Err(UsageError(
                "--partition: none of the collections to restore has partitions".to_owned(),
            ));
        }
        warnings
            .extend(plain.iter().map(|record| format!("left out {}, which has no partitions", record.name)));
        Ok(partitioned)
    }

    /// Applies `--partition`. It restores no aliases, since an application would take the partition for the whole collection.
    fn narrow(&self, choice: &mut Choice<'_>) -> Result<(), UsageError> {
        let Some(name) = self.partition else { return Ok(()) };
        let partition =
            Partition::in_collection(name, choice.saved.collection.partition_separator).map_err(|error| {
                UsageError(format!("--partition is invalid for the backup of {}: {error}", choice.name))
            })?;
        (choice.partition, choice.aliases) = (Some(partition), Vec::new());
        Ok(())
    }

    /// Applies `--as` and `--missing`, neither of which restores aliases.
    fn rename(&self, choice: &mut Choice<'_>) -> anyhow::Result<()> {
        if let Some(name) = self.new_name {
            (choice.name, choice.aliases) = (name.to_owned(), Vec::new());
        }
        let Some(serving) = &self.serving else { return Ok(()) };
        let is_target = |record: &CollectionRecord| {
            self.new_name.map_or(record.name == choice.name, |name| record.has_name(name))
        };
        let Some(target) = serving.iter().find(|record| is_target(record)) else {
            bail!(
                "the cluster has no collection {}: restore it without --missing, or name another with --as",
                choice.name
            );
        };
        (choice.name, choice.aliases) = (target.name.clone(), Vec::new());
        Ok(())
    }
}

fn names(records: &[CollectionRecord]) -> String {
    records.iter().map(|record| record.name.as_str()).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::tests::{folder, record, series_of};

    fn outcome(folders: &[Folder], collections: &[&str], request: Request<'_>) -> String {
        let collections: Vec<String> = collections.iter().map(|name| (*name).to_owned()).collect();
        let request = Request { program: "vector-node", collections: &collections, ..request };
        let describe = |Choice { folder, saved, name, aliases, .. }: &Choice<'_>| {
            format!("{name}@{}[{}] from {}", saved.collection.id, aliases.join(" "), folder.header.id)
        };
        match select(&Vec::from_iter(folders), &request) {
            Ok(selection) if !selection.obstacles.is_empty() => selection.obstacles.join("\n"),
            Ok(selection) => selection.choices.iter().map(describe).collect::<Vec<_>>().join(", "),
            Err(error) => error.to_string(),
        }
    }

    fn plain(folders: &[Folder], collections: &[&str]) -> String {
        outcome(folders, collections, Request::default())
    }

    fn only_choice(folders: &[Folder]) -> Choice<'_> {
        let request = Request { program: "vector-node", ..Request::default() };
        select(&Vec::from_iter(folders), &request).unwrap().choices.remove(0)
    }

    #[test]
    fn moved_alias_never_gets_rows_from_before_the_switch() {
        let mut series = [folder("a", &["1 v1 docs", "2 v2"]), folder("b", &["1 v1", "2 v2 docs"])];
        series[1].entries[1].totals = None;
        let error = plain(&series, &[]);
        assert!(error.contains("may be half built") && error.contains("`--backup a`"), "{error}");
        let renamed = Request { new_name: Some("copy"), ..Request::default() };
        assert_eq!(outcome(&series, &["docs"], renamed), "copy@2[] from a");
    }

    #[test]
    fn backups_of_one_alias_restore_only_its_last_build() {
        let mut series = [folder("a", &["1 v1 docs", "3 logs"]), folder("b", &["2 v2 docs"])];
        series[1].header.requested = vec!["docs".to_owned()];
        series[1].header.others = Some(vec![Other::of(&record("3 logs"))]);
        assert_eq!(plain(&series, &[]), "logs@3[] from a, v2@2[docs] from b");
    }

    #[test]
    fn unreadable_backup_stops_only_the_collections_that_it_may_have_newer() {
        let mut series = [folder("a", &["1 docs", "2 logs"]), folder("c", &["2 logs"])];
        series[1].header.requested = vec!["logs".to_owned()];
        let request = || Request { unreadable: Some("b"), ..Request::default() };
        assert!(outcome(&series, &[], request()).contains("newer rows of docs; `--backup a`"));
        assert_eq!(outcome(&series, &["logs"], request()), "logs@2[] from c");
    }

    #[test]
    fn only_a_large_loss_makes_a_backup_far_smaller() {
        for (before, expected) in [(101, false), (125, false), (126, true)] {
            let mut series = [folder("a", &["1 v1 docs"]), folder("b", &["2 v2 docs"])];
            for (folder, rows) in series.iter_mut().zip([before, 100]) {
                folder.entries[0].totals = Some(Totals { rows, ..Totals::default() });
            }
            assert_eq!(!only_choice(&series).peaks().is_empty(), expected);
        }
    }

    #[test]
    fn moved_alias_follows_the_newest_header_although_the_rows_are_older() {
        let mut series = [folder("a", &["1 v1 docs", "2 v2"]), folder("b", &["1 v1", "2 v2 docs"])];
        series[1].entries[0].totals = None;
        assert_eq!(plain(&series, &[]), "v1@1[] from a, v2@2[docs] from b");
        assert_eq!(plain(&series, &["docs", "v2"]), "v2@2[docs] from b");
    }

    #[test]
    fn dropped_collection_is_restored_only_by_name() {
        let mut series = [folder("a", &["1 v1 docs old"]), folder("b", &["2 v2 docs"])];
        assert_eq!(plain(&series, &[]), "v2@2[docs] from b");
        assert_eq!(plain(&series, &["v1"]), "v1@1[old] from a");
        series[1].header.requested = vec!["v2".to_owned()];
        assert_eq!(plain(&series, &[]), "v1@1[old] from a, v2@2[docs] from b");
    }

    #[test]
    fn recreated_collection_never_gets_the_rows_of_its_predecessor() {
        let mut series = [folder("a", &["1 docs"]), folder("b", &["2 docs", "3 logs"])];
        assert!(plain(&series, &["@1", "@2"]).contains("two of the collections have the name docs"));
        series[1].entries[0].totals = None;
        let error = plain(&series, &[]);
        assert!(error.contains("docs is incomplete") && error.contains("`--collection logs`"), "{error}");
        assert_eq!(plain(&series, &["@1", "logs"]), "docs@1[] from a, logs@3[] from b");
    }

    #[test]
    fn damaged_manifest_is_not_passed_over() {
        let mut series = [folder("a", &["1 docs"]), folder("b", &["1 docs", "2 logs"])];
        let id = series[1].entries.remove(0).saved.collection.id;
        series[1].damaged.push((id, anyhow::anyhow!("damaged")));
        assert_eq!(plain(&series, &[]), "damaged; `--backup a` uses an older one");
        assert_eq!(plain(&series, &["logs"]), "logs@2[] from b");
    }

    #[test]
    fn missing_uses_the_names_of_the_cluster() {
        let (backup, serving) = ([folder("a", &["1 v1 docs", "2 v2 next"])], record("2 v2 docs"));
        let missing = |collections: &[&str], new_name: Option<&'static str>| {
            outcome(
                &backup,
                collections,
                Request { serving: Some(vec![&serving]), new_name, ..Request::default() },
            )
        };
        assert_eq!(missing(&[], None), "v2@2[] from a");
        assert_eq!(missing(&["docs"], None), "v2@2[] from a");
        assert_eq!(missing(&["v1"], Some("docs")), "v2@1[] from a");
        assert!(missing(&["v1"], None).contains("without --missing"));
    }

    #[test]
    fn backup_with_skipped_rows_names_an_older_one() {
        let mut series = [folder("a", &["1 docs"]), folder("b", &["1 docs"])];
        series[1].entries[0].totals = Some(Totals { lost: 1, ..Totals::default() });
        let choice = only_choice(&series);
        assert_eq!((choice.folder.header.id.as_str(), choice.without_loss), ("b", Some("a")));
    }

    #[test]
    fn backup_of_a_half_restored_collection_names_the_fuller_one() {
        let mut series = [folder("a", &["1 docs"]), folder("b", &["2 docs"])];
        series[0].entries[0].totals = Some(Totals { rows: 7, ..Totals::default() });
        assert_eq!(Vec::from_iter(only_choice(&series).peaks().iter().map(Backup::id)), ["a"]);
    }

    #[test]
    fn loss_in_several_steps_names_its_peaks() {
        for (rows, expected) in
            [([990, 1000, 1000, 810, 0], &["2"][..]), ([10, 1000, 500, 500, 0], &["3", "1"])]
        {
            let series = series_of(&rows.map(|rows| ("1 docs", rows)));
            assert_eq!(Vec::from_iter(only_choice(&series).peaks().iter().map(Backup::id)), expected);
        }
    }

    #[test]
    fn emptied_default_is_not_left_out_silently() {
        for (before, expected) in [(0, 0), (100, 1)] {
            let series = series_of(&[("0 default", before), ("0 default", 0)]);
            let request = Request { program: "vector-node", ..Request::default() };
            let Selection { choices, warnings, .. } = select(&Vec::from_iter(&series), &request).unwrap();
            assert!(choices.is_empty());
            assert_eq!(warnings.iter().filter(|text| text.contains("`--backup 0`")).count(), expected);
        }
    }

    #[test]
    fn named_backup_includes_what_its_run_finished_in_an_older_folder() {
        let mut series = [folder("a", &["1 docs", "2 logs"]), folder("b", &["1 renamed"])];
        (series[1].entries, series[1].header.requested) = (Vec::new(), vec!["@1".to_owned()]);
        assert_eq!(
            outcome(&series, &[], Request { is_pinned: true, ..Request::default() }),
            "renamed@1[] from a"
        );
    }

    #[test]
    fn partition_selects_only_partitioned_collections_and_no_aliases() {
        let mut backup = [folder("a", &["1 v1 docs", "2 logs"])];
        let of = |name: &'static str| Request { partition: Some(name), ..Request::default() };
        assert!(outcome(&backup, &[], of("acme")).contains("none of the collections"));
        backup[0].header.collections[0].partition_separator = "/".parse().ok();
        backup[0].entries[0].saved.collection.partition_separator = "/".parse().ok();
        assert_eq!(outcome(&backup, &[], of("acme")), "v1@1[] from a");
        assert!(
            outcome(&backup, &["docs", "logs"], of("acme"))
                .contains("logs: the collection has no partitions")
        );
        assert!(outcome(&backup, &[], of("")).contains("must not be empty"));
        assert!(outcome(&backup, &[], of("acme/")).contains("must not contain"));
    }

    #[test]
    fn backup_of_the_other_program_is_refused() {
        let mut backup = [folder("a", &["1 docs"])];
        backup[0].header.program = "ruvector-sidecar".to_owned();
        assert!(plain(&backup, &[]).contains("`ruvector-sidecar restore`"));
    }
}
