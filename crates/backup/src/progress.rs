//! Reports the progress of a command on stderr. A terminal gets one line that is redrawn. A log file gets a new line
//! at longer intervals.
//!
//! Errors in writing to stderr are ignored, because a closed stderr is no reason to stop the command.

use std::io::{IsTerminal, Write, stderr};
use std::time::Duration;

use tokio::time::Instant;

const TERMINAL_INTERVAL: Duration = Duration::from_millis(200);
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// How many lost keys a message names.
const NAMED_KEYS: usize = 8;
/// Moves a terminal's cursor to the start of the line, and erases the line.
const ERASE_LINE: &str = "\r\x1b[K";

/// The number of points that a command has transferred.
pub struct Progress {
    /// Precedes the number, such as "imported".
    verb: String,
    noun: &'static str,
    points: usize,
    /// How many points there are to transfer, if that is known approximately.
    expected: Option<u64>,
    is_terminal: bool,
    started: Instant,
    reported: Instant,
}

impl Progress {
    /// Starts the clock.
    pub fn start(verb: &str) -> Self {
        let now = Instant::now();
        Self {
            verb: verb.to_owned(),
            noun: "point",
            points: 0,
            expected: None,
            is_terminal: stderr().is_terminal(),
            started: now,
            reported: now,
        }
    }

    /// Makes the reports use another noun than "point".
    pub(crate) fn counting(self, noun: &'static str) -> Self {
        Self { noun, ..self }
    }

    /// Makes the reports show which part of `expected` points is done.
    pub(crate) fn of(self, expected: Option<u64>) -> Self {
        Self { expected, ..self }
    }

    /// Counts more points, and reports the total if a report is due. `percent` is the part of the input that was read.
    pub fn advance(&mut self, points: usize, percent: Option<u64>) {
        self.points += points;
        let is_terminal = self.is_terminal;
        if self.reported.elapsed() < if is_terminal { TERMINAL_INTERVAL } else { LOG_INTERVAL } {
            return;
        }
        self.reported = Instant::now();
        let done = self.expected.and_then(|expected| (self.points as u64 * 100).checked_div(expected));
        let line = match (percent, done) {
            (Some(percent), _) => format!("{}, {percent}% read", self.with_rate()),
            (None, Some(done)) => format!("{}, {}% done", self.with_rate(), done.min(100)),
            (None, None) => self.with_rate(),
        };
        if is_terminal { write(&format!("{ERASE_LINE}{line}")) } else { print_line(&line) }
    }

    /// Reports the final total, followed by `remark`.
    pub fn finish(&self, remark: &str) {
        print_line(&(self.with_rate() + remark));
    }

    /// Returns the count so far.
    pub fn points(&self) -> u64 {
        self.points as u64
    }

    /// Returns a text such as "imported 2 points".
    pub fn total(&self) -> String {
        format!("{} {}", self.verb, counted(self.points as u64, self.noun))
    }

    fn with_rate(&self) -> String {
        let seconds = self.started.elapsed().as_secs_f64().max(0.001);
        format!("{} in {seconds:.1} s ({:.0}/s)", self.total(), self.points as f64 / seconds)
    }
}

/// Returns a text such as "1 point" or "2 points".
pub fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Describes the keys whose rows no copy has intact, if there are any.
pub fn describe_lost(keys: &[String], noun: &str) -> Option<String> {
    let (count, first) = (keys.len(), &keys[..keys.len().min(NAMED_KEYS)]);
    (count > 0).then(|| format!("no copy has some {noun}s intact ({count} in all, first {first:?})"))
}

/// Prints a line on stderr. On a terminal, it replaces the progress line.
pub fn print_line(line: &str) {
    write(&format!("{}{line}\n", if stderr().is_terminal() { ERASE_LINE } else { "" }));
}

fn write(text: &str) {
    stderr().write_all(ruvector_cluster_security::redact(text).as_bytes()).ok();
}
