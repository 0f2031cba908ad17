//! Calls the program that is being checked, and turns its failures into broken rules.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Once};
use std::time::Duration;

use ruvector_cluster_protocol::hashing::Partition;
use serde_json::Value;
use serde_json::value::RawValue;
use tokio::time::Instant;

use super::Stop;
use super::model::{Batch, MAX_CHANGES_PER_BATCH, Rows};
use super::samples::Samples;
use crate::command_line::ProgramFlags;
use crate::index::list_stamps;
use crate::isolation::check_result;
use crate::program::{CallError, Connection, Failure, GRACE, Home, Link, Process};
use crate::protocol::{Answer, Applied, Done, Put, Request};

/// An index has at most 256 keys, so a longer list than this does not end.
const MAX_STAMPS: usize = 10_000;
const LOCK_POLL: Duration = Duration::from_millis(5);

/// One run of the program.
pub(super) struct Subject {
    process: Process,
    link: Arc<Link>,
    open_timeout: Duration,
    /// The check itself has ended the process.
    was_ended: bool,
}

pub(super) struct OpenIndex {
    connection: Connection,
    open_timeout: Duration,
    /// The rows that it should have.
    pub(super) held: Rows,
}

/// Returns a converter for the errors of `what`. An error response breaks `rule`.
fn broken(rule: &'static str, what: &str) -> impl Fn(CallError) -> Stop {
    move |error| match error {
        CallError::Refused(why) => Stop::Broken(rule, format!("{what} failed: {why}")),
        CallError::Unsent(_) | CallError::Failed(_) | CallError::Late(_) => {
            Stop::Broken("protocol", format!("{what}: {error}"))
        }
    }
}

impl Subject {
    pub(super) fn start(flags: &ProgramFlags, dir: &Path) -> Result<Self, Stop> {
        let (home, deadline) = (Home::create(dir)?, Instant::now() + GRACE);
        let lock = loop {
            match home.try_lock()? {
                Some(lock) => break lock,
                None if Instant::now() < deadline => std::thread::sleep(LOCK_POLL),
                None => {
                    home.kill_survivors();
                    return Err(Stop::Broken(
                        "exit",
                        "a child of the program has left its process group, and keeps running".to_owned(),
                    ));
                }
            }
        };
        let mut process = Process::spawn(flags, &home, lock).map_err(Stop::Unusable)?;
        let (began, note) = (Instant::now(), Once::new());
        let is_wanted = || {
            if began.elapsed() >= flags.call_timeout {
                note.call_once(|| {
                    eprintln!(
                        "waiting for the program to connect, and to send its first line with a line feed"
                    )
                });
            }
            true
        };
        match process.connect(flags, is_wanted) {
            Ok(link) => Ok(Self { process, link, open_timeout: flags.open_timeout, was_ended: false }),
            Err(failure) => Err(Stop::Broken("protocol", process.end_after_start(failure))),
        }
    }

    pub(super) fn validate(&self, samples: &Samples) -> Result<(), Stop> {
        let (mut connection, config) =
            (self.link.connect().map_err(broken("protocol", "`connect`"))?, samples.config());
        for (at, value) in samples.values.iter().enumerate() {
            let validated =
                connection.call::<Done>(&Request::Validate { config, values: &[value.as_ref().into()] });
            validated.map_err(broken("validate", &format!("`validate` of the sample values[{at}]")))?;
        }
        match connection.call::<Done>(&Request::Validate { config: RawValue::NULL, values: &[] }) {
            Ok(_) | Err(CallError::Refused(_)) => Ok(()),
            Err(error) => Err(broken(
                "validate",
                "`validate` without values, which the sidecar sends as a probe",
            )(error)),
        }
    }

    pub(super) fn open(&self, dir: &Path, samples: &Samples) -> Result<OpenIndex, Stop> {
        std::fs::create_dir_all(dir)?;
        let mut connection = self.link.connect().map_err(broken("protocol", "`connect`"))?;
        connection
            .call::<Done>(&Request::Open { dir, config: samples.config() })
            .map_err(broken("protocol", "`open`"))?;
        Ok(OpenIndex { connection, open_timeout: self.open_timeout, held: Rows::new() })
    }

    pub(super) fn declares_partitions(&self) -> bool {
        self.link.declared.partitions
    }

    pub(super) fn check_silent(&self) -> Result<(), Stop> {
        self.link.watch().map_err(|failure| Stop::Broken("protocol", failure.to_string()))
    }

    pub(super) fn kill(&mut self) {
        self.was_ended = true;
        self.process.kill();
    }

    pub(super) fn finish(&mut self) -> Result<(), Stop> {
        self.was_ended = true;
        match self.process.finish(&self.link, GRACE) {
            true => Ok(()),
            false => Err(Stop::Broken(
                "exit",
                format!("the program still runs {GRACE:?} after its first connection was closed"),
            )),
        }
    }

    pub(super) fn cause_of_exit(&mut self) -> Option<String> {
        let has_closed = !self.was_ended && matches!(self.link.failure(), Some(Failure::Closed));
        has_closed.then(|| self.process.end_after(Failure::Closed))
    }
}

impl OpenIndex {
    pub(super) fn stamps(&mut self) -> Result<BTreeMap<String, String>, Stop> {
        list_stamps(&mut self.connection, MAX_STAMPS, self.open_timeout).map_err(broken("stamps", "`stamps`"))
    }

    pub(super) fn apply(&mut self, batch: &Batch, samples: &Samples) -> Result<(), Stop> {
        let changes: Vec<_> = batch.clone().into_iter().collect();
        changes
            .chunks(MAX_CHANGES_PER_BATCH)
            .try_for_each(|part| self.send(&part.iter().cloned().collect(), samples))
    }

    fn send(&mut self, batch: &Batch, samples: &Samples) -> Result<(), Stop> {
        let (mut put, mut remove) = (Vec::new(), Vec::new());
        for (key, version) in batch {
            match version {
                Some(version) => put.push(Put {
                    key,
                    stamp: version.stamp(),
                    value: samples.values[version.value].as_ref().into(),
                }),
                None => remove.push(key.as_str()),
            }
        }
        let what = "`apply`, which must replace existing keys and ignore the removal of absent ones,";
        let Applied { rejected } =
            self.connection.call(&Request::Apply { put, remove }).map_err(broken("protocol", what))?;
        self.held.retain(|key, _| !batch.contains_key(key));
        let accepted = batch.iter().filter(|(key, _)| !rejected.iter().flatten().any(|other| other == *key));
        self.held.extend(accepted.filter_map(|(key, version)| Some((key.clone(), (*version)?))));
        Ok(())
    }

    pub(super) fn query_all(
        &mut self,
        samples: &Samples,
        partition: Option<&Partition>,
    ) -> Result<Vec<Value>, Stop> {
        let run = |(at, query): (usize, &RawValue)| {
            let what =
                format!("the sample queries[{at}], on an index with {} of the values,", self.held.len());
            let Answer { result } =
                self.connection.call(&Request::query(query, partition)).map_err(broken("results", &what))?;
            if let Some(partition) = partition
                && let Err(why) = check_result(result.borrowed(), partition)
            {
                let (prefix, result) = (partition.prefix(), result.get());
                let why =
                    format!("{why}\nWith the prefix {prefix:?}, queries[{at}] returns\n  {result:.600}");
                return Err(Stop::Broken("partitions", why));
            }
            serde_json::from_str(result.get())
                .map_err(|error| Stop::Broken("results", format!("{what} returns invalid JSON: {error}")))
        };
        samples.queries.iter().map(|query| &**query).enumerate().map(run).collect()
    }

    pub(super) fn close(self) -> Result<(), Stop> {
        match self.connection.close(GRACE) {
            true => Ok(()),
            false => Err(Stop::Broken(
                "protocol",
                format!(
                    "the program must close its end of an index's connection within {GRACE:?} of the sidecar"
                ),
            )),
        }
    }
}
