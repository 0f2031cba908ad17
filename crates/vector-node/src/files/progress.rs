//! Reports the progress of an import or export on stderr. A terminal gets one line that is redrawn. A log file gets a new line
//! at longer intervals.
//!
//! Errors in writing to stderr are ignored, because a closed stderr is no reason to stop the command.

use std::io::{IsTerminal, Write, stderr};
use std::time::Duration;

use tokio::time::Instant;

const TERMINAL_INTERVAL: Duration = Duration::from_millis(200);
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// Moves a terminal's cursor to the start of the line, and erases the line.
const ERASE_LINE: &str = "\r\x1b[K";

/// The number of points that a command has transferred.
pub(super) struct Progress {
    /// "imported" or "exported".
    verb: &'static str,
    points: usize,
    started: Instant,
    reported: Instant,
}

impl Progress {
    pub(super) fn start(verb: &'static str) -> Self {
        let now = Instant::now();
        Self { verb, points: 0, started: now, reported: now }
    }

    /// Counts more points, and reports the total if a report is due. `percent` is the part of the input that was read.
    pub(super) fn advance(&mut self, points: usize, percent: Option<u64>) {
        self.points += points;
        let is_terminal = stderr().is_terminal();
        if self.reported.elapsed() < if is_terminal { TERMINAL_INTERVAL } else { LOG_INTERVAL } {
            return;
        }
        self.reported = Instant::now();
        let line =
            self.with_rate() + &percent.map(|percent| format!(", {percent}% read")).unwrap_or_default();
        if is_terminal { write(&format!("{ERASE_LINE}{line}")) } else { print_line(&line) }
    }

    /// Reports the final total, followed by `remark`.
    pub(super) fn finish(&self, remark: &str) {
        print_line(&(self.with_rate() + remark));
    }

    /// Returns a text such as "imported 2 points".
    pub(super) fn total(&self) -> String {
        format!("{} {} {}", self.verb, self.points, if self.points == 1 { "point" } else { "points" })
    }

    fn with_rate(&self) -> String {
        let seconds = self.started.elapsed().as_secs_f64().max(0.001);
        format!("{} in {seconds:.1} s ({:.0}/s)", self.total(), self.points as f64 / seconds)
    }
}

/// Prints a line on stderr. On a terminal, it replaces the progress line.
pub(super) fn print_line(line: &str) {
    write(&format!("{}{line}\n", if stderr().is_terminal() { ERASE_LINE } else { "" }));
}

fn write(text: &str) {
    stderr().write_all(text.as_bytes()).ok();
}
