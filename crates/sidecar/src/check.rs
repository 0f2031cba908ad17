//! Runs `ruvector-sidecar check`, which tests a program against the protocol's rules without a cluster.
//!
//! Each round changes three indexes at once (`model`), and then injects one fault. Before and after the fault, each index's
//! stamps are compared with what it was sent. Its results are compared (`results`) with those of a fresh index, which a second
//! process builds, so that no state can be shared with it.

mod model;
mod partitions;
mod results;
mod rewrites;
mod samples;
mod subject;

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;
use std::{fmt, fs, io, thread};

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use ruvector_cluster_server::process::EXIT_USAGE;

use crate::command_line::CheckFlags;
use model::{Batch, Model, Rows};
use results::Recall;
use samples::Samples;
use subject::{OpenIndex, Subject};

const INDEXES: usize = 3;
const BATCHES_PER_ROUND: usize = 5;
/// The longest delay between sending a batch and killing the program.
const MAX_KILL_DELAY_US: u64 = 2_000;

/// What happens after the changes of a round.
#[derive(Clone, Copy, Debug)]
enum Disruption {
    None,
    Reopen,
    Kill,
    Exit,
    RollBack,
    Empty,
}

/// A rollback returns to the files that the last kill has left.
const FAULTS: [Disruption; 6] = [
    Disruption::None,
    Disruption::Reopen,
    Disruption::Kill,
    Disruption::Exit,
    Disruption::RollBack,
    Disruption::Empty,
];

/// Why a check has not passed.
#[derive(Debug)]
enum Stop {
    /// The program broke the rule with this name.
    Broken(&'static str, String),
    /// The check could not run.
    Unusable(String),
}

impl From<io::Error> for Stop {
    fn from(error: io::Error) -> Self {
        Self::Unusable(format!("cannot use the temporary directory: {error}"))
    }
}

struct Check<'a> {
    flags: &'a CheckFlags,
    samples: &'a Samples,
    dir: PathBuf,
    rng: StdRng,
    models: Vec<Model>,
    subject: Subject,
    indexes: Vec<OpenIndex>,
    reference: Subject,
    /// What the check is doing, for the report of a failure.
    stage: String,
    recall: Recall,
    has_kept_rows: bool,
    /// The results for an empty index, and whether any rows have ever changed them.
    empty_results: Vec<serde_json::Value>,
    has_found_rows: bool,
}

pub(crate) fn run(flags: &CheckFlags) -> ExitCode {
    let seed = flags.seed.unwrap_or_else(|| getrandom::u32().unwrap_or_default().into());
    match check(flags, seed) {
        Ok(summary) => {
            writeln!(io::stdout(), "passed: {summary} (seed {seed})").ok();
            ExitCode::SUCCESS
        }
        Err(Stop::Broken(rule, why)) => {
            writeln!(io::stdout(), "FAILED: rule {rule:?}: {why}\nRepeat this run with --seed {seed}").ok();
            ExitCode::FAILURE
        }
        Err(Stop::Unusable(why)) => {
            writeln!(io::stderr(), "error: {why}").ok();
            ExitCode::from(EXIT_USAGE)
        }
    }
}

fn check(flags: &CheckFlags, seed: u64) -> Result<String, Stop> {
    let samples = Samples::read(&flags.samples)
        .map_err(|why| Stop::Unusable(format!("{}: {why}", flags.samples.display())))?;
    let temporary = tempfile::Builder::new().prefix("ruvector-check").tempdir()?;
    let dir = std::path::absolute(temporary.path())?;
    let mut check = Check {
        flags,
        samples: &samples,
        rng: StdRng::seed_from_u64(seed),
        models: (0..INDEXES).map(|index| Model::new(index, samples.values.len())).collect(),
        subject: Subject::start(&flags.program, &dir.join("program"))?,
        indexes: Vec::new(),
        reference: Subject::start(&flags.program, &dir.join("reference"))?,
        dir,
        stage: "at the start".to_owned(),
        recall: Recall::default(),
        has_kept_rows: false,
        empty_results: Vec::new(),
        has_found_rows: false,
    };
    check.run().map_err(|stop| match stop {
        Stop::Broken(rule, why) => {
            Stop::Broken(rule, format!("{}\nThis happened {}.", check.explain(why), check.stage))
        }
        Stop::Unusable(_) => stop,
    })
}

impl Check<'_> {
    fn run(&mut self) -> Result<String, Stop> {
        self.subject.validate(self.samples)?;
        self.empty_results = self.fresh_results(&Rows::new())?;
        self.open()?;
        for (round, fault) in (1..=self.flags.rounds).zip(FAULTS.into_iter().cycle()) {
            self.stage = format!("in round {round}, after puts, overwrites and deletes");
            let batches = self.random_batches(BATCHES_PER_ROUND);
            self.apply(&batches, None)?;
            self.verify()?;
            if !matches!(fault, Disruption::None) {
                self.stage = format!("in round {round}, after {fault}");
                self.inject(fault)?;
                self.open()?;
            }
        }
        if !self.has_found_rows {
            return Err(Stop::Unusable(
                "each query returned the same with and without rows, so the samples prove nothing: add queries that match the values"
                    .to_owned(),
            ));
        }
        self.stage = "in an index whose rows are written many times".to_owned();
        if let Some(warning) = self.check_rewrites()? {
            writeln!(io::stderr(), "warning: {warning}").ok();
        }
        let mut filters = "";
        if self.subject.declares_partitions() {
            self.stage = "in an index with several partitions".to_owned();
            self.check_partitions()?;
            filters = ", and filters by partition";
        }
        let kind = match (self.has_kept_rows, self.flags.rounds as usize >= FAULTS.len()) {
            (true, _) => "keeps its rows across restarts",
            (false, true) => "is rebuilt after each restart",
            (false, false) => "has not been through every kind of fault",
        };
        let (rounds, recall) = (self.flags.rounds, self.recall.share());
        Ok(format!(
            "{rounds} round{} on {INDEXES} indexes, recall {recall:.3}; the index {kind}{filters}",
            if rounds == 1 { "" } else { "s" }
        ))
    }

    /// Adds the exit status of a program that has crashed.
    fn explain(&mut self, why: String) -> String {
        match self.subject.cause_of_exit().or_else(|| self.reference.cause_of_exit()) {
            Some(cause) if !why.contains(&cause) => format!("{why} ({cause})"),
            Some(_) | None => why,
        }
    }

    fn index_dir(&self, index: usize) -> PathBuf {
        self.dir.join(format!("database-{index}.index"))
    }

    fn random_batches(&mut self, count: usize) -> Vec<Vec<Batch>> {
        self.models.iter_mut().map(|model| model.random_batches(count, &mut self.rng)).collect()
    }

    /// Sends each index its batches, all indexes at once. Kills the program after `kill_after`.
    fn apply(&mut self, batches: &[Vec<Batch>], kill_after: Option<Duration>) -> Result<(), Stop> {
        let samples = self.samples;
        thread::scope(|scope| {
            let send = |(index, batches): (&'_ mut OpenIndex, &'_ Vec<Batch>)| {
                batches.iter().try_for_each(|batch| index.apply(batch, samples))
            };
            let threads: Vec<_> =
                self.indexes.iter_mut().zip(batches).map(|pair| scope.spawn(move || send(pair))).collect();
            if let Some(delay) = kill_after {
                thread::sleep(delay);
                self.subject.kill();
            }
            threads
                .into_iter()
                .filter_map(|thread| thread.join().ok())
                .collect::<Vec<_>>()
                .into_iter()
                .collect()
        })
    }

    fn inject(&mut self, fault: Disruption) -> Result<(), Stop> {
        match fault {
            Disruption::None | Disruption::Reopen => {
                return self.indexes.drain(..).try_for_each(OpenIndex::close);
            }
            Disruption::Kill => {
                let (batches, delay_us) =
                    (self.random_batches(2), self.rng.random_range(0..MAX_KILL_DELAY_US));
                self.apply(&batches, Some(Duration::from_micros(delay_us))).ok();
            }
            // The indexes' connections close too, as when the sidecar is killed.
            Disruption::Exit => self.indexes.clear(),
            Disruption::RollBack | Disruption::Empty => self.subject.kill(),
        }
        if matches!(fault, Disruption::Exit) {
            self.subject.finish()?;
        }
        self.indexes.clear();
        self.subject = Subject::start(&self.flags.program, &self.dir.join("program"))?;
        for dir in (0..INDEXES).map(|index| self.index_dir(index)) {
            let saved = dir.with_extension("saved");
            match fault {
                Disruption::Kill => replace_dir(&saved, &dir)?,
                Disruption::RollBack => replace_dir(&dir, &saved)?,
                Disruption::Empty => fs::remove_dir_all(&dir)?,
                Disruption::None | Disruption::Reopen | Disruption::Exit => {}
            }
        }
        Ok(())
    }

    /// Opens the indexes, checks that each has what its stamps claim, and sends the differences as the sidecar would.
    fn open(&mut self) -> Result<(), Stop> {
        for at in 0..INDEXES {
            let mut index = self.subject.open(&self.index_dir(at), self.samples)?;
            index.held = self.models[at].rows_of(&index.stamps()?)?;
            self.has_kept_rows |= !index.held.is_empty();
            self.indexes.push(index);
        }
        self.compare_results("stamps", "an index that was built from the rows that its `stamps` lists")?;
        let differences =
            self.models.iter().zip(&self.indexes).map(|(model, index)| vec![model.differences(&index.held)]);
        self.apply(&differences.collect::<Vec<_>>(), None)?;
        self.verify()
    }

    fn verify(&mut self) -> Result<(), Stop> {
        for (model, index) in self.models.iter().zip(&mut self.indexes) {
            let listed = index.stamps()?;
            // An index in memory lists nothing.
            if !listed.is_empty() {
                model.check_stamps(&listed, &index.held)?;
            }
        }
        self.compare_results("results", "a freshly built index with the same rows")?;
        self.subject.check_silent()
    }

    /// Compares each index with a fresh one. A difference breaks `rule`.
    fn compare_results(&mut self, rule: &'static str, fresh_name: &str) -> Result<(), Stop> {
        let mut actual = Vec::new();
        for (model, index) in self.models.iter().zip(&mut self.indexes) {
            let results = index.query_all(self.samples, None)?;
            let absent_rule = if rule == "stamps" { rule } else { "deletes" };
            model.check_keys(results::strings(&results), &index.held, "a query returns", absent_rule)?;
            actual.push(results);
        }
        let (mut recall, mut example) = (Recall::default(), None);
        for (index, actual) in self.indexes.iter().zip(&actual) {
            let expected = self.fresh_results(&index.held)?;
            self.has_found_rows |= expected != self.empty_results;
            for ((query, expected), actual) in self.samples.queries.iter().zip(&expected).zip(actual) {
                if !recall.compare(expected, actual, self.flags.min_recall) {
                    example.get_or_insert_with(|| {
                        format!(
                            "the query {:.200} returns\n  {:.600}\nbut {fresh_name} returns\n  {:.600}",
                            query.get(),
                            actual.to_string(),
                            expected.to_string()
                        )
                    });
                }
            }
        }
        self.recall.add(recall);
        match example.filter(|_| recall.share() < self.flags.min_recall) {
            Some(example) => Err(Stop::Broken(
                rule,
                format!(
                    "{example}\nThe recall is {:.3}. An approximate index needs a lower --min-recall.",
                    recall.share()
                ),
            )),
            None => Ok(()),
        }
    }

    fn fresh_results(&self, rows: &Rows) -> Result<Vec<serde_json::Value>, Stop> {
        let dir = tempfile::tempdir_in(&self.dir)?;
        let mut index = self.reference.open(dir.path(), self.samples)?;
        index.apply(
            &rows.iter().map(|(key, version)| (key.clone(), Some(*version))).collect(),
            self.samples,
        )?;
        let results = index.query_all(self.samples, None)?;
        index.close().map(|()| results)
    }
}

impl fmt::Display for Disruption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::None => "no fault",
            Self::Reopen => "the indexes' connections were closed",
            Self::Kill => "the program was killed during `apply`",
            Self::Exit => "all connections were closed",
            Self::RollBack => "`dir` was rolled back",
            Self::Empty => "`dir` was emptied",
        })
    }
}

/// Makes `target` a copy of `source`.
fn replace_dir(target: &Path, source: &Path) -> io::Result<()> {
    if target.exists() {
        fs::remove_dir_all(target)?;
    }
    fs::create_dir(target)?;
    for entry in fs::read_dir(source)? {
        let entry = entry?;
        let (kind, to) = (entry.file_type()?, target.join(entry.file_name()));
        if kind.is_dir() {
            replace_dir(&to, &entry.path())?;
        } else if kind.is_symlink() {
            std::os::unix::fs::symlink(fs::read_link(entry.path())?, to)?;
        } else if kind.is_file() {
            fs::copy(entry.path(), to)?;
        }
    }
    Ok(())
}
