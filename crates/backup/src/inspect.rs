//! Runs the commands under `backups`. They only read a target, need no cluster, and work on the backups of either program.

mod list;
mod verify;

use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use ruvector_cluster_security::unstable::AtomicFile;

use crate::catalog::{Catalog, Filter};
use crate::client::collection_name;
use crate::kind::Kind;
use crate::pace::LoadLimits;
use crate::progress::{counted, print_line};
use crate::store::{Store, StoreOptions, Target};
use crate::{EXIT_CODES, until_signal};

#[derive(clap::Subcommand)]
pub(crate) enum Command {
    /// Lists the backups in a target, oldest first. Reads only their manifests.
    #[command(after_help = EXIT_CODES, alias = "ls")]
    List {
        /// Print JSON instead of a table.
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        location: Location,
    },
    /// Reads all files of the backups in a target, and reports each one that is damaged or missing.
    ///
    /// Also fails if a collection of the newest backup is not complete in any backup, or if the backup in --backup lacks one
    /// that its run should have saved.
    #[command(after_help = EXIT_CODES)]
    Verify {
        /// Verify only this collection: its name, an alias or @ID in the backup. May be repeated.
        #[arg(long = "collection", value_name = "NAME", value_parser = collection_name)]
        collections: Vec<String>,
        #[command(flatten)]
        filter: Filter,
        #[command(flatten)]
        pace: LoadLimits,
        #[command(flatten)]
        location: Location,
    },
    /// Writes the newest snapshot of the control plane to a file, for `ruvector-cluster snapshot restore`.
    #[command(after_help = EXIT_CODES)]
    Snapshot {
        #[command(flatten)]
        filter: Filter,
        #[command(flatten)]
        location: Location,
        /// The file to create or replace. Only its owner can read it.
        #[arg(help_heading = None::<&str>)]
        file: PathBuf,
    },
}

#[derive(clap::Args)]
pub(crate) struct Location {
    /// A directory or s3://BUCKET/PREFIX, with one backup or a series.
    target: Target,
    #[command(flatten)]
    store: StoreOptions,
}

pub(crate) async fn run(kind: &'static dyn Kind, command: Command) -> anyhow::Result<()> {
    let (Command::List { location, .. }
    | Command::Verify { location, .. }
    | Command::Snapshot { location, .. }) = &command;
    let target = &location.target;
    until_signal(async {
        let catalog = Catalog::read(Store::open(target, &location.store)?).await?;
        match &command {
            Command::List { json: true, .. } => {
                print_list(&catalog, &format!("{:#}\n", list::json(&catalog)))
            }
            Command::List { json: false, .. } => print_list(&catalog, &list::table(&catalog)),
            Command::Verify { collections, filter, pace, .. } => {
                let report = verify::verify(&catalog, filter, collections, *pace, kind.noun()).await;
                let verify::Report { backups, rows, problems } =
                    report.with_context(|| format!("cannot verify {target}"))?;
                ensure!(problems == 0, "{target} has {}", counted(problems, "problem"));
                print_line(&format!(
                    "{target} is intact: {} in {}",
                    counted(rows, kind.noun()),
                    counted(backups, "backup")
                ));
                Ok(())
            }
            Command::Snapshot { filter, file, .. } => save_snapshot(&catalog, filter, file)
                .await
                .with_context(|| format!("cannot get a snapshot from {target}")),
        }
    })
    .await
}

/// Prints `text`, and then fails if a manifest is damaged.
fn print_list(catalog: &Catalog, text: &str) -> anyhow::Result<()> {
    match std::io::stdout().write_all(text.as_bytes()) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => bail!("cannot print the list: {error}"),
        Ok(()) | Err(_) => {}
    }
    let errors = list::errors(catalog);
    ensure!(errors.is_empty(), errors.join("\n"));
    if catalog.folders.is_empty() {
        print_line(&format!("{} has no backups", catalog.store));
    }
    Ok(())
}

async fn save_snapshot(catalog: &Catalog, filter: &Filter, file: &Path) -> anyhow::Result<()> {
    let Some(folder) = catalog.history(filter)?.into_iter().rfind(|folder| folder.has_snapshot) else {
        bail!(
            "it has no snapshot of the control plane, which a backup includes only if its token may read it; `restore` needs \
             none to bring the collections into a new cluster"
        );
    };
    let snapshot = folder.snapshot(&catalog.store).await?;
    replace_privately(file, &snapshot).with_context(|| format!("cannot write {}", file.display()))?;
    let header = &folder.header;
    print_line(&format!(
        "{} has the snapshot from the backup {} of {}",
        file.display(),
        header.id,
        header.began_at
    ));
    Ok(())
}

/// Replaces a file atomically and durably, with the mode 0600.
fn replace_privately(path: &Path, bytes: &[u8]) -> anyhow::Result<()> {
    ensure!(!path.symlink_metadata().is_ok_and(|found| !found.is_file()), "it is not a regular file");
    Ok(AtomicFile::create(path)?.commit_with(bytes)?)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::MetadataExt;

    use super::*;
    use crate::catalog::tests::{PACE, catalog_of, error_of, put, rows, write_backup};
    use crate::manifest::{FileSum, SNAPSHOT, SNAPSHOT_SUM};

    #[tokio::test]
    async fn verify_reports_all_damage() {
        let dir = tempfile::tempdir().unwrap();
        let problems = async || {
            let catalog = catalog_of(dir.path()).await;
            verify::verify(&catalog, &Filter::default(), &[], PACE, "row").await.unwrap().problems
        };
        let [first, second, third] =
            [1, 2, 3].map(|n| write_backup(dir.path(), n, &[rows(0..2), rows(2..4), rows(4..6)]));
        assert_eq!(problems().await, 0);
        fs::write(first.join("run.json"), "{").unwrap();
        fs::write(second.join("1.json"), "").unwrap();
        fs::remove_file(third.join("1/ab.cd.0.rows")).unwrap();
        fs::copy(third.join("1/ab.cd.1.rows"), third.join("1/ab.cd.2.rows")).unwrap();
        put(&third, SNAPSHOT_SUM, &FileSum::of(b"gone"));
        assert_eq!(problems().await, 5);
    }

    #[tokio::test]
    async fn unfinished_collection_is_listed_and_is_a_problem_only_without_a_complete_backup() {
        let dir = tempfile::tempdir().unwrap();
        let backups = [2, 1].map(|n| write_backup(dir.path(), n, &[rows(0..2)]));
        for (backup, problems) in backups.iter().zip([0, 1]) {
            fs::remove_file(backup.join("1.json")).unwrap();
            let catalog = catalog_of(dir.path()).await;
            let report = verify::verify(&catalog, &Filter::default(), &[], PACE, "row").await.unwrap();
            assert_eq!(report.problems, problems);
            assert_eq!(list::json(&catalog)["backups"][0]["is_complete"], problems == 0);
            assert!(list::table(&catalog).lines().nth(2).unwrap().contains("incomplete"));
        }
    }

    #[tokio::test]
    async fn named_backup_without_its_files_is_a_problem_unless_its_run_skipped_them() {
        let dir = tempfile::tempdir().unwrap();
        let [_, second] = [1, 2].map(|n| write_backup(dir.path(), n, &[rows(0..2)]));
        for name in ["1.json", "1.plan.json"] {
            fs::remove_file(second.join(name)).unwrap();
        }
        let mut catalog = catalog_of(dir.path()).await;
        let header = catalog.folders[1].header.clone();
        let filter = Filter { backup: Some(header.id), cluster: None };
        for (reused, problems) in
            [(None, 1), (Some(Vec::new()), 1), (Some(vec![header.collections[0].id]), 0)]
        {
            catalog.folders[1].header.reused = reused;
            assert_eq!(verify::verify(&catalog, &filter, &[], PACE, "row").await.unwrap().problems, problems);
        }
    }

    #[tokio::test]
    async fn newest_snapshot_becomes_a_private_file_unless_it_is_damaged() {
        let dir = tempfile::tempdir().unwrap();
        let (backups, file) = ([1, 2, 3].map(|n| write_backup(dir.path(), n, &[])), dir.path().join("out"));
        let save = async || save_snapshot(&catalog_of(dir.path()).await, &Filter::default(), &file).await;
        assert!(error_of(save().await).contains("no snapshot"));
        for (backup, snapshot) in backups.iter().zip([b"old", b"new"]) {
            fs::write(backup.join(SNAPSHOT), snapshot).unwrap();
            put(backup, SNAPSHOT_SUM, &FileSum::of(snapshot));
        }
        save().await.unwrap();
        fs::write(backups[1].join(SNAPSHOT), "bad").unwrap();
        assert!(error_of(save().await).contains("is damaged"));
        assert_eq!(fs::read(&file).unwrap(), b"new");
        assert_eq!(file.metadata().unwrap().mode() & 0o777, 0o600);
    }
}
