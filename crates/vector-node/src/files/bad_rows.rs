//! Writes the rows that an import leaves out to the file of `--bad-rows`, as JSON Lines.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, ensure};
use parking_lot::Mutex;

use super::UsageError;
use super::batch::RefusedPoint;
use super::point::{BadRow, Location, Points};
use super::progress::{counted, print_line};
use super::types::quoted;
use crate::json;

/// Clones share the file. The reader's thread adds unreadable rows, and the import those that a node refuses.
#[derive(Clone)]
pub(super) struct BadRows(Arc<Mutex<Log>>);

struct Log {
    path: PathBuf,
    file: File,
    count: u64,
    /// The error of the first row.
    first: Option<String>,
}

impl BadRows {
    /// Creates or empties the file, unless it is the import's `input`. Only its owner can read a new file.
    pub(super) fn create(path: &Path, input: &File) -> anyhow::Result<Self> {
        let input = input.metadata()?;
        let is_input =
            fs::metadata(path).is_ok_and(|file| (file.dev(), file.ino()) == (input.dev(), input.ino()));
        ensure!(!is_input, UsageError("--bad-rows names the file to import: choose another name".to_owned()));
        let opened = File::options().write(true).create(true).truncate(true).mode(0o600).open(path);
        let file = opened.with_context(|| format!("--bad-rows: cannot create {}", path.display()))?;
        Ok(Self(Arc::new(Mutex::new(Log { path: path.to_owned(), file, count: 0, first: None }))))
    }

    /// Returns `points` without the bad rows.
    pub(super) fn divert(&self, points: Points) -> Points {
        let bad_rows = self.clone();
        Box::new(points.filter_map(move |point| match point {
            Ok(point) => Some(Ok(point)),
            Err(error) => bad_rows.add(error).err().map(Err),
        }))
    }

    /// Records the error of a [`BadRow`], and returns any other error.
    pub(super) fn add(&self, error: anyhow::Error) -> anyhow::Result<()> {
        let Some(row) = error.downcast_ref::<BadRow>().filter(|_| !error.is::<UsageError>()) else {
            return Err(error);
        };
        let causes: Vec<String> = error.chain().skip(1).map(ToString::to_string).collect();
        let location = match row.location {
            Location::Line(number) => ("line", number.to_string()),
            Location::Row(number) => ("row", number.to_string()),
        };
        let mut fields = vec![location, ("error", quoted(&causes.join(": ")))];
        if !row.text.is_empty() {
            fields.push(("text", quoted(String::from_utf8_lossy(&row.text).trim_end_matches(['\r', '\n']))));
        }
        let line = json::object(fields.iter().map(|(name, value)| (*name, value.as_str()))) + "\n";
        let mut log = self.0.lock();
        log.count += 1;
        log.first.get_or_insert_with(|| describe(&error));
        let written = log.file.write_all(line.as_bytes());
        written.with_context(|| format!("--bad-rows: cannot write {}", log.path.display()))
    }

    /// Reports the bad rows. Fails if the file had no others, since the cause is then more likely an option or the collection.
    pub(super) fn finish(&self, good_rows: u64) -> anyhow::Result<()> {
        let log = self.0.lock();
        let Some(first) = &log.first else { return Ok(()) };
        let summary = format!(
            "left out {}, listed in {}; first {first}",
            counted(log.count, "bad row"),
            log.path.display()
        );
        ensure!(good_rows > 0, "all rows are bad: {summary}");
        print_line(&format!("warning: {summary}"));
        Ok(())
    }
}

/// Formats an error with its causes. The id that a node names stays beside the location, as in `line 4 (id "a"): ...`.
pub(super) fn describe(error: &anyhow::Error) -> String {
    match error.downcast_ref::<RefusedPoint>() {
        Some(refused) => format!("{error} {refused}"),
        None => format!("{error:#}"),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn new_file_is_private_and_an_existing_one_keeps_its_mode() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("bad.jsonl");
        let mode_after_creation = || {
            BadRows::create(&path, &tempfile::tempfile().unwrap()).unwrap();
            fs::metadata(&path).unwrap().mode() & 0o777
        };
        assert_eq!(mode_after_creation(), 0o600);
        fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).unwrap();
        assert_eq!(mode_after_creation(), 0o640);
    }
}
