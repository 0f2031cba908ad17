//! Prepares the directory of an index, and records beside it which index version has written it.
//!
//! Invariant: a program opens only files of its own version, even after a power failure during a change of version.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use ruvector_cluster_data_node::unstable::disk::{self, File, Mode};

/// Creates `dir`, and empties it unless `version` has written it.
pub(super) fn prepare(dir: &Path, version: &str) -> io::Result<()> {
    set_version(dir, version)?;
    // Its parent is missing only if the copy was deleted, and must not return then. `disk::create_dir` would create it.
    match std::fs::create_dir(dir) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
        result => result,
    }
}

/// Removes `dir` unless `version` has written it, and records the version, which is never empty.
fn set_version(dir: &Path, version: &str) -> io::Result<()> {
    let path = version_file(dir);
    let stored = disk::if_present(disk::read(&path))?;
    if stored.as_deref() == Some(version.as_bytes()) {
        return Ok(());
    }
    if !is_empty(dir) {
        tracing::info!(dir = %dir.display(), version, "rebuilding an index, since the program or its index version has changed");
    }
    // An empty file matches no version, so an interrupted deletion is repeated.
    let file = File::open(&path, Mode::Truncate)?;
    file.sync_all()?;
    disk::sync_parent(&path)?;
    disk::remove(dir)?;
    disk::sync_parent(dir)?;
    file.write_at(version.as_bytes(), 0)?;
    file.sync_all()
}

pub(super) fn is_empty(dir: &Path) -> bool {
    disk::list(dir).unwrap_or_default().is_empty()
}

/// Removes what is left of a deleted copy's index.
pub(super) fn remove(dir: &Path) {
    disk::remove(dir).ok();
    disk::remove(&version_file(dir)).ok();
}

fn version_file(dir: &Path) -> PathBuf {
    dir.with_extension("index-version")
}

#[cfg(test)]
mod tests {
    use std::fs;

    use ruvector_cluster_data_node::unstable::disk::sim::{Image, Loss, SimDisk, assert_syncs_are_needed};

    use super::*;

    const DIR: &str = "database-1.index";
    const FILES: [&str; 3] = ["a", "b", "c"];

    /// Writes an index durably, as a program does. Its files have the version in their names.
    fn write_index(dir: &Path, version: &str) {
        disk::create_dir(dir).and_then(|()| disk::sync_parent(dir)).unwrap();
        for name in index_of(version) {
            let path = dir.join(name);
            File::open(&path, Mode::Create).and_then(|_| disk::sync_parent(&path)).unwrap();
        }
    }

    fn index_of(version: &str) -> Vec<PathBuf> {
        FILES.iter().map(|name| format!("{name}{version}").into()).collect()
    }

    /// Returns the files that a program of `version` finds after a power failure.
    fn found_after(image: &Image, loss: Loss, version: &str) -> Vec<PathBuf> {
        let restarted = SimDisk::with_image(image.after_power_failure(loss));
        let dir = restarted.path(DIR);
        set_version(&dir, version).unwrap();
        let files = disk::list(&dir).unwrap_or_default();
        files.iter().map(|file| file.path.strip_prefix(&dir).unwrap().to_owned()).collect()
    }

    fn power_failures_during_a_change_of_version() {
        let (old, new) = ("1", "2");
        let simulated = SimDisk::new();
        let dir = simulated.path(DIR);
        set_version(&dir, old).unwrap();
        write_index(&dir, old);
        simulated.record();
        set_version(&dir, new).unwrap();
        for image in simulated.take_history() {
            for (loss, version) in Loss::kinds(64).flat_map(|loss| [(loss, old), (loss, new)]) {
                let found = found_after(&image, loss, version);
                assert!(found.is_empty() || found == index_of(version), "{version:?}, {loss:?}: {found:?}");
            }
        }
        write_index(&dir, new);
        assert_eq!(found_after(&simulated.image(), Loss::All, new), index_of(new), "a needless rebuild");
    }

    /// 0.1.17 has no version file for a program that declares none, and opens whatever it finds after a downgrade.
    fn power_failures_during_the_first_version() {
        let simulated = SimDisk::new();
        let dir = simulated.path(DIR);
        write_index(&dir, "");
        simulated.record();
        set_version(&dir, "1").unwrap();
        for image in simulated.take_history() {
            for loss in Loss::kinds(64) {
                let restarted = SimDisk::with_image(image.after_power_failure(loss));
                let dir = restarted.path(DIR);
                let files = disk::list(&dir).unwrap_or_default().len();
                let has_version = disk::read(&version_file(&dir)).is_ok();
                assert!(has_version || files == 0 || files == FILES.len(), "{loss:?}: {files} files");
            }
        }
    }

    #[test]
    fn files_are_whole_after_a_power_failure_and_each_sync_is_needed() {
        let assigned = crate::attach::known_file::tests::power_failures_during_a_write_and_after_a_killed_one;
        assert_syncs_are_needed(
            "crates/sidecar/src",
            &[power_failures_during_a_change_of_version, power_failures_during_the_first_version, assigned],
        );
    }

    #[test]
    fn directory_of_a_deleted_copy_is_not_created_again() {
        let parent = tempfile::tempdir().unwrap();
        let copy = parent.path().join("7");
        assert!(prepare(&copy.join(DIR), "1").is_err() && !copy.exists());
    }

    #[test]
    fn only_a_change_of_version_empties_the_directory() {
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().join("database-1.index");
        let steps = [("1", true), ("1", false), ("2", true), ("1", true), ("1", false)];
        for (version, is_emptied) in steps {
            prepare(&dir, version).unwrap();
            assert_eq!(is_empty(&dir), is_emptied, "{version:?}");
            fs::write(dir.join("rows"), "").unwrap();
        }
        fs::write(version_file(&dir), "").unwrap();
        prepare(&dir, "1").unwrap();
        assert!(is_empty(&dir), "an interrupted change");
        fs::write(dir.join("rows"), "").unwrap();
        fs::remove_file(version_file(&dir)).unwrap();
        prepare(&dir, "1").unwrap();
        assert!(is_empty(&dir), "an index whose program 0.1.17 has not recorded");
    }
}
