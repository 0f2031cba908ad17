//! Derives the index version of a program that declares none, so that a changed program never opens its predecessor's index.
//!
//! A needless change of version costs only a rebuild, and a missed one gives wrong results. So the fingerprint covers all that the
//! sidecar can see: the command line, and the files that it names. It may differ between nodes, and is never compared across them.
//!
//! Caveat: it can't see the files that a program loads by itself. The program reports those as `source_hash`.

use std::ffi::OsString;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use ruvector_cluster_data_node::unstable::digest_of;

/// A larger file, such as a model or an interpreter, is identified by its size and time, so that it doesn't delay each start.
const MAX_READ_BYTES: u64 = 16 << 20;

/// Identifies a command and the files that it names.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Fingerprint(u64);

impl Fingerprint {
    /// Call it before the program starts. A file that is replaced meanwhile then counts as changed at the next start.
    pub(super) fn of(command: &[OsString]) -> Self {
        let mut fingerprint = Self::default();
        for (at, word) in command.iter().enumerate() {
            let path = if at == 0 { executable(Path::new(word)) } else { PathBuf::from(word) };
            // A file's name doesn't count, since each release may have a directory of its own.
            let content = content_of(&path).unwrap_or_else(|| word.as_encoded_bytes().to_vec());
            fingerprint = fingerprint.and(&content);
        }
        fingerprint
    }

    /// Returns the index version of a program that has reported `source_hash`, which may be empty.
    pub(super) fn index_version(self, source_hash: &str) -> String {
        format!("source-{:016x}", self.and(source_hash.as_bytes()).0)
    }

    fn and(self, bytes: &[u8]) -> Self {
        Self(digest_of([self.0.to_le_bytes(), digest_of(bytes).to_le_bytes()].as_flattened()))
    }
}

/// Returns the file that the command `name` runs.
fn executable(name: &Path) -> PathBuf {
    if name.components().count() > 1 {
        return name.to_owned();
    }
    let search_path = std::env::var_os("PATH").unwrap_or_default();
    let mut candidates = std::env::split_paths(&search_path).map(|dir| dir.join(name));
    candidates.find(|path| path.is_file()).unwrap_or_else(|| name.to_owned())
}

/// Returns the bytes that identify a file, or `None` if `path` is not a regular file.
fn content_of(path: &Path) -> Option<Vec<u8>> {
    let file = fs::metadata(path).ok().filter(fs::Metadata::is_file)?;
    let content = if file.len() <= MAX_READ_BYTES { fs::read(path).ok() } else { None };
    Some(
        content
            .unwrap_or_else(|| format!("{} {}.{}", file.len(), file.mtime(), file.mtime_nsec()).into_bytes()),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changed_program_gets_another_index_version() {
        let dir = tempfile::tempdir().unwrap();
        let version = |name: &str, source: &str, argument: &str, source_hash: &str| {
            let script = dir.path().join(name);
            fs::write(&script, source).unwrap();
            Fingerprint::of(&["sh".into(), script.into(), argument.into()]).index_version(source_hash)
        };
        let first = version("a.sh", "old", "384", "");
        assert_eq!(version("a.sh", "old", "384", ""), first, "the same text, written again");
        assert_eq!(version("b.sh", "old", "384", ""), first, "the same text, elsewhere");
        assert_ne!(version("a.sh", "new", "384", ""), first);
        assert_ne!(version("a.sh", "old", "768", ""), first);
        assert_ne!(version("a.sh", "old", "384", "a changed module"), first);
    }

    #[test]
    fn executable_is_found_in_the_search_path() {
        assert!(executable(Path::new("sh")).is_file());
        assert_eq!(executable(Path::new("./sh")), Path::new("./sh"));
    }
}
