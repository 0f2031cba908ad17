//! The kinds of files in the nodes' directories. A file of no known kind fails the sweep, so a new kind can't go untested.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Result, bail};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Plane {
    Control,
    Data,
}

/// What a repair must leave on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Repair {
    /// A file of this kind exists, and none has the damaged content.
    Replaced,
    /// A file of this kind exists. The damage may stay, because the node doesn't read all of the file.
    Present,
    /// The node writes the file again only at some later time.
    Deferred,
}

/// What an operator does if the node refuses to start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Remedy {
    Rejoin,
    EmptyDirectory,
    Rekey,
}

impl Remedy {
    /// Returns what the node's error must contain.
    pub(super) fn expected_text(self) -> &'static str {
        match self {
            Self::Rejoin => "empty the directory, and let it join again",
            Self::EmptyDirectory => "empty",
            Self::Rekey => "nodes rekey",
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct FileKind {
    pub(super) name: &'static str,
    pub(super) plane: Plane,
    /// Paths within the node's directory. `#` stands for hexadecimal digits.
    patterns: &'static [&'static str],
    pub(super) repair: Repair,
    /// `None` if the node must start.
    pub(super) remedy: Option<Remedy>,
    /// The number of cases in each pass over the kinds.
    pub(super) weight: usize,
}

const fn control(name: &'static str, patterns: &'static [&'static str], repair: Repair) -> FileKind {
    FileKind { name, plane: Plane::Control, patterns, repair, remedy: None, weight: 1 }
}

const fn data(name: &'static str, patterns: &'static [&'static str], repair: Repair) -> FileKind {
    FileKind { plane: Plane::Data, ..control(name, patterns, repair) }
}

pub(super) const SNAPSHOT: FileKind = control("snapshot", &["snapshot-#-#.snap"], Repair::Replaced);
pub(super) const LOG_PROGRESS: FileKind = control("log-progress", &["log-progress"], Repair::Replaced);
pub(super) const ROWS_SEAL: FileKind = control("rows-seal", &["rows/seal"], Repair::Deferred);
const ENFORCED: FileKind = control("security-enforced", &["security-enforced"], Repair::Present);
const SECURITY: FileKind = data("security", &["security.json"], Repair::Replaced).or(Remedy::Rekey);
/// Only a copy whose restarted primary has written has this file, so no case can rely on it. The storage's own tests damage it.
const FORKS: FileKind = data("forks", &["shards/#/forks.json"], Repair::Deferred);

pub(super) const KINDS: &[FileKind] = &[
    data("database", &["shards/#/database-#"], Repair::Present).times(3),
    control("log", &["wal-#.log"], Repair::Present).or(Remedy::Rejoin).times(2),
    data("journal", &["shards/#/journal"], Repair::Replaced).times(3),
    SNAPSHOT,
    data("manifest", &["shards/#/manifest-#"], Repair::Deferred),
    control("rows", &["rows/db", "rows/blobs/#", "rows/snap.#"], Repair::Replaced),
    data("index", &["shards/#/database-#.hnsw"], Repair::Deferred),
    control("vote", &["vote-#.slot"], Repair::Present).or(Remedy::Rejoin),
    data("label", &["shards/#/label"], Repair::Replaced),
    control("control-identity", &["identity-#.slot"], Repair::Replaced).or(Remedy::Rejoin),
    data("data-identity", &["identity.json", "identity.spare"], Repair::Replaced).or(Remedy::EmptyDirectory),
    data("age", &["age.json", "age.spare"], Repair::Replaced),
    control("rows-conf", &["rows/conf"], Repair::Replaced),
    data("cluster", &["cluster.json"], Repair::Replaced),
    control("rows-boot", &["rows.boot"], Repair::Replaced),
    data("lock", &["lock"], Repair::Present),
    control("promise", &["promise-#.slot"], Repair::Present),
    control("log-end", &["log-end-#.slot"], Repair::Replaced),
    data("seen", &["seen.json"], Repair::Deferred),
    data("probe", &["probe"], Repair::Deferred),
    LOG_PROGRESS,
    ROWS_SEAL,
    ENFORCED,
    SECURITY,
    FORKS,
];

/// Marks in the paths of files that are being written or deleted, or that are kept as evidence.
const IGNORED: &[&str] = &[".tmp", ".new", ".gone/", ".damaged/", ".generating", ".opening"];

impl FileKind {
    const fn or(self, remedy: Remedy) -> Self {
        Self { remedy: Some(remedy), ..self }
    }

    const fn times(self, weight: usize) -> Self {
        Self { weight, ..self }
    }

    /// Whether this run's nodes have such files. Snapshots come from a restore, which would invalidate a secure run's token.
    pub(super) fn is_in_use(&self) -> bool {
        match crate::secure::credentials() {
            _ if *self == FORKS => false,
            Some(_) => *self != SNAPSHOT,
            None => *self != ENFORCED && *self != SECURITY,
        }
    }

    /// Lists the files of this kind in a node's directory. Of the copies' files, lists only those of `shard`.
    ///
    /// # Errors
    /// If the directory has a file of no known kind.
    pub(super) fn find(&self, dir: &Path, shard: u32) -> Result<Vec<PathBuf>> {
        let mut found = Vec::new();
        for path in files_under(dir) {
            let name = path.strip_prefix(dir)?.to_string_lossy();
            let is_in_scope =
                !name.starts_with("shards/") || name.starts_with(&format!("shards/{shard:06}/"));
            let is_match = |kind: &&Self| {
                kind.plane == self.plane && kind.patterns.iter().any(|pattern| matches(pattern, &name))
            };
            match KINDS.iter().find(is_match) {
                Some(kind) if kind == self && is_in_scope => found.push(path),
                None if !IGNORED.iter().any(|mark| name.contains(mark)) => {
                    bail!("{} is of an unknown kind; add it to {}", path.display(), file!())
                }
                Some(_) | None => {}
            }
        }
        found.sort();
        Ok(found)
    }
}

fn files_under(dir: &Path) -> Vec<PathBuf> {
    // A running node may remove a directory meanwhile.
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let files = |entry: fs::DirEntry| match entry.file_type() {
        Ok(kind) if !kind.is_dir() => vec![entry.path()],
        _ => files_under(&entry.path()),
    };
    entries.flat_map(files).collect()
}

fn matches(pattern: &str, name: &str) -> bool {
    let Some((prefix, pattern)) = pattern.split_once('#') else { return pattern == name };
    name.strip_prefix(prefix)
        .is_some_and(|rest| matches(pattern, rest.trim_start_matches(|c: char| c.is_ascii_hexdigit())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_found_by_kind_and_an_unknown_kind_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        let create = |name: &str| {
            let path = dir.path().join("shards").join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(&path, "").unwrap();
            path
        };
        let [wanted, ..] =
            ["000001/database-1f", "000001/database-1f.hnsw", "000002/database-2e"].map(create);
        assert_eq!(KINDS[0].find(dir.path(), 1).unwrap(), [wanted]);
        create("000002/database-2e.bloom");
        assert!(
            KINDS[0].find(dir.path(), 1).unwrap_err().to_string().contains("bloom is of an unknown kind")
        );
    }
}
