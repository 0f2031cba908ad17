//! Decides which collections to restore, from which backups, and with which aliases. This module does no I/O.
//!
//! In a series, the rows of two collections may come from different backups, whose names and aliases disagree. So the headers
//! alone say which collections exist and who has each alias, and the newest one counts. The rows then come from the newest
//! complete backup of that same collection, and never from an earlier collection of the same name.

use std::collections::BTreeSet;

use anyhow::{bail, ensure};
use ruvector_cluster_protocol::hashing::Partition;
use ruvector_cluster_protocol::wire::CollectionRecord;

use crate::UsageError;
use crate::catalog::{complete_in, identity};
use crate::folder::Folder;
use crate::manifest::{Saved, Totals};

#[derive(Default)]
pub(super) struct Request<'a> {
    /// The program that runs the command.
    pub(super) program: &'a str,
    pub(super) collections: &'a [String],
    pub(super) new_name: Option<&'a str>,
    pub(super) partition: Option<&'a str>,
    /// Whether `--backup` has named the last backup. Only its own collections count then.
    pub(super) is_pinned: bool,
    /// The cluster's collections, with `--missing`.
    pub(super) serving: Option<Vec<&'a CollectionRecord>>,
}

pub(super) struct Selection<'a> {
    pub(super) choices: Vec<Choice<'a>>,
    pub(super) warnings: Vec<String>,
}

/// A complete backup of one collection, and the names to restore it under.
pub(super) struct Choice<'a> {
    pub(super) folder: &'a Folder,
    pub(super) saved: &'a Saved,
    pub(super) totals: Totals,
    /// The id of its newest complete backup without skipped rows.
    pub(super) without_loss: Option<&'a str>,
    /// The id and the row count of the newest backup that has more rows under this name.
    pub(super) fuller: Option<(&'a str, u64)>,
    pub(super) name: String,
    pub(super) aliases: Vec<String>,
    /// If set, only its rows are restored.
    pub(super) partition: Option<Partition>,
}

/// `history` has the backups of one cluster, oldest first.
pub(super) fn select<'a>(history: &[&'a Folder], request: &Request<'_>) -> anyhow::Result<Selection<'a>> {
    let first = if request.is_pinned { history.len().saturating_sub(1) } else { 0 };
    let (current, dropped) = replay(&history[first..]);
    let (mut choices, mut incomplete, mut warnings) = (Vec::new(), Vec::new(), Vec::new());
    let is_all = request.collections.is_empty();
    let wanted = if is_all {
        request.with_partitions(all(&current, &dropped, request, &mut warnings)?, &mut warnings)?
    } else {
        named(&current, &dropped, request)?
    };
    for record in wanted {
        match newest_complete(history, record)? {
            // An unused `default` must not force the target's data nodes to have the source's layout.
            Some(choice)
                if is_all
                    && record.id.is_default()
                    && choice.totals.rows == 0
                    && record.aliases.is_empty() => {}
            Some(choice) => choices.push(choice),
            None => incomplete.push(record.name.as_str()),
        }
    }
    if !incomplete.is_empty() {
        let options: Vec<String> =
            choices.iter().map(|choice| format!("--collection {}", choice.name)).collect();
        let others = format!(", or restore the complete collections with `{}`", options.join(" "));
        bail!(
            "the backup of {} is incomplete: repeat its `{} backup` to finish it, or use an older backup{}",
            incomplete.join(", "),
            request.program,
            if options.is_empty() { "" } else { &others }
        );
    }
    if request.new_name.is_some() && choices.len() != 1 {
        bail!(UsageError(format!(
            "--as renames one collection: choose it with --collection from: {}",
            names(&current)
        )));
    }
    let mut taken = BTreeSet::new();
    for choice in &mut choices {
        let program = &choice.folder.header.program;
        ensure!(
            program == request.program,
            "it is a backup of {program}: restore it with `{program} restore`"
        );
        request.narrow(choice)?;
        request.rename(choice)?;
        for name in choice.aliases.iter().chain([&choice.name]) {
            let clash = || {
                UsageError(format!(
                    "two of the collections have the name {name}: restore one of them with --as"
                ))
            };
            ensure!(taken.insert(name.clone()), clash());
        }
    }
    Ok(Selection { choices, warnings })
}

/// Returns the collections that existed at the newest backup, and those that were dropped before it, oldest first.
fn replay(history: &[&Folder]) -> (Vec<CollectionRecord>, Vec<CollectionRecord>) {
    let (mut current, mut dropped) = (Vec::<CollectionRecord>::new(), Vec::<CollectionRecord>::new());
    for Folder { header, .. } in history {
        let listed: BTreeSet<_> = header.collections.iter().map(identity).collect();
        let taken: BTreeSet<&String> = header
            .collections
            .iter()
            .flat_map(|record| record.aliases.iter().chain([&record.name]))
            .collect();
        for known in [&mut current, &mut dropped] {
            known.retain(|record| !listed.contains(&identity(record)));
            known.iter_mut().for_each(|record| record.aliases.retain(|alias| !taken.contains(alias)));
        }
        // A backup of some collections says nothing about the others, unless it has their names.
        dropped.extend(
            current.extract_if(.., |record| header.requested.is_empty() || taken.contains(&record.name)),
        );
        current.extend(header.collections.iter().cloned());
    }
    (current, dropped)
}

/// Returns the collections to restore without `--collection`, and adds a warning for each other one.
fn all<'a>(
    current: &'a [CollectionRecord],
    dropped: &[CollectionRecord],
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

/// Fails if a newer backup of the collection is damaged, since the user must decide whether an older one will do.
fn newest_complete<'a>(
    history: &[&'a Folder],
    record: &CollectionRecord,
) -> anyhow::Result<Option<Choice<'a>>> {
    let newest_first = || history.iter().copied().rev();
    for folder in newest_first() {
        if let Some((_, error)) = folder.damaged.iter().find(|(id, _)| *id == record.id) {
            bail!("{error:#}");
        }
        if let Some((saved, totals)) = complete_in(folder, record) {
            let whole = newest_first()
                .find(|&other| complete_in(other, record).is_some_and(|(_, totals)| totals.lost == 0));
            let without_loss = whole.map(|other| other.header.id.as_str());
            let (name, aliases) = (record.name.clone(), record.aliases.clone());
            let fuller = newest_first().find_map(|other| {
                let rows =
                    other.entries.iter().find(|entry| entry.saved.collection.name == name)?.totals?.rows;
                (rows > totals.rows).then_some((other.header.id.as_str(), rows))
            });
            return Ok(Some(Choice {
                folder,
                saved,
                totals,
                without_loss,
                fuller,
                name,
                aliases,
                partition: None,
            }));
        }
    }
    Ok(None)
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
    use crate::catalog::tests::{folder, record};

    fn outcome(folders: &[Folder], collections: &[&str], request: Request<'_>) -> String {
        let collections: Vec<String> = collections.iter().map(|name| (*name).to_owned()).collect();
        let request = Request { program: "vector-node", collections: &collections, ..request };
        let describe = |Choice { folder, saved, name, aliases, .. }: &Choice<'_>| {
            format!("{name}@{}[{}] from {}", saved.collection.id, aliases.join(" "), folder.header.id)
        };
        match select(&Vec::from_iter(folders), &request) {
            Ok(selection) => selection.choices.iter().map(describe).collect::<Vec<_>>().join(", "),
            Err(error) => error.to_string(),
        }
    }

    fn plain(folders: &[Folder], collections: &[&str]) -> String {
        outcome(folders, collections, Request::default())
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
        assert_eq!(plain(&series, &[]), "damaged");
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
        let choice = newest_complete(&Vec::from_iter(&series), &record("1 docs")).unwrap().unwrap();
        assert_eq!((choice.folder.header.id.as_str(), choice.without_loss), ("b", Some("a")));
    }

    #[test]
    fn backup_of_a_half_restored_collection_names_the_fuller_one() {
        let mut series = [folder("a", &["1 docs"]), folder("b", &["2 docs"])];
        series[0].entries[0].totals = Some(Totals { rows: 7, ..Totals::default() });
        let choice = newest_complete(&Vec::from_iter(&series), &record("2 docs")).unwrap().unwrap();
        assert_eq!(choice.fuller, Some(("a", 7)));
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
