//! Checks that tests notice each missing sync. A *mutant* is the source code without one of its syncs.
//!
//! The syncs are found in the text of the source code, so a new one can't be overlooked. If leaving one out can't do harm that a
//! test could see, a comment above it starts with [`EXEMPTION`], and says why.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::panic::{Location, catch_unwind};
use std::path::{Path, PathBuf};

const SYNCS: [&str; 3] = [".sync_data()", ".sync_all()", "sync_parent("];
const EXEMPTION: &str = "// No mutant:";

/// A file's path, as the compiler names it, and a line.
type Site = (PathBuf, u32);

#[derive(Default)]
struct Run {
    left_out: Option<Site>,
    reached: BTreeSet<Site>,
}

thread_local! {
    static RUN: RefCell<Run> = RefCell::default();
}

/// Records that this thread has reached a sync, and returns whether to skip it.
pub(super) fn is_left_out(caller: &Location<'_>) -> bool {
    let site = (PathBuf::from(caller.file()), caller.line());
    RUN.with_borrow_mut(|run| {
        let is_left_out = run.left_out.as_ref() == Some(&site);
        run.reached.insert(site);
        is_left_out
    })
}

/// Runs `tests`, and then runs them without each sync below `sources`, which is relative to the workspace's root. The tests must
/// use simulated disks on the calling thread.
///
/// # Panics
/// If a test fails with all syncs, or if none fails without one of them.
pub fn assert_syncs_are_needed(sources: &str, tests: &[fn()]) {
    let reached_by = |test: &fn()| {
        RUN.set(Run::default());
        test();
        RUN.take().reached
    };
    let reached: Vec<_> = tests.iter().map(reached_by).collect();
    let mut survivors = Vec::new();
    find_syncs(Path::new(sources), &mut survivors);
    assert!(!survivors.is_empty(), "no sync was found in {sources}");
    survivors.retain(|site| {
        RUN.set(Run { left_out: Some(site.clone()), ..Run::default() });
        !tests
            .iter()
            .zip(&reached)
            .any(|(test, reached)| reached.contains(site) && catch_unwind(test).is_err())
    });
    RUN.take();
    assert!(survivors.is_empty(), "no test fails without these syncs: {survivors:#?}");
}

/// Adds the syncs in the product's code below `path`, unless they are exempt.
fn find_syncs(path: &Path, sites: &mut Vec<Site>) {
    let full = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(path);
    if path.file_stem().is_some_and(|stem| stem == "tests" || stem == "sim") {
        return;
    }
    for entry in std::fs::read_dir(&full).into_iter().flatten().flatten() {
        find_syncs(&path.join(entry.file_name()), sites);
    }
    let text = std::fs::read_to_string(&full).unwrap_or_default();
    let lines = text.lines().map(str::trim).take_while(|line| *line != "mod tests {");
    let mut is_exempt = false;
    for (line, number) in lines.zip(1..) {
        if line.starts_with("//") {
            is_exempt |= line.starts_with(EXEMPTION);
            continue;
        }
        let has_sync = SYNCS.iter().any(|sync| line.contains(sync));
        if !std::mem::take(&mut is_exempt) && has_sync && !line.contains("fn ") {
            sites.push((path.to_owned(), number));
        }
    }
}
