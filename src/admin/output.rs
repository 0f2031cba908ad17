//! Prints an admin command's result in the output mode that `-o` selects: a table, a wide table, JSON, or names only.

use std::fmt::Display;
use std::io::{self, IsTerminal, Write};

use ruvector_cluster_protocol::wire::Time;
use ruvector_cluster_protocol::wire::operator::Moving;
use serde::Serialize;
use serde_json::{Value, json};

use super::failure::{Failure, printable};
pub(super) use crate::engine::text::counted;
use crate::engine::text::{bytes, duration};

/// Longer lines are hard to read, however wide the terminal is.
const MAX_WIDTH: usize = 120;

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Mode {
    /// Human-readable text and tables
    Table,
    /// Tables with all columns
    Wide,
    /// The API's JSON response
    Json,
    /// Names only, for xargs
    Name,
}

/// A human-readable result: text, a table, and more text. The first column holds the names for `-o name`. Without `columns`, the
/// rows serve only that purpose.
#[derive(Default)]
pub(super) struct View {
    pub(super) above: Vec<String>,
    pub(super) columns: &'static [&'static str],
    /// Further columns, for [`Mode::Wide`].
    pub(super) wide_columns: &'static [&'static str],
    pub(super) rows: Vec<Vec<String>>,
    pub(super) below: Vec<String>,
}

impl View {
    pub(super) fn text(text: &str) -> Self {
        Self { above: text.lines().map(str::to_owned).collect(), ..Self::default() }
    }

    /// Creates a view that says what was done to `name`.
    pub(super) fn done(name: impl Display, text: &str) -> Self {
        Self { rows: vec![vec![name.to_string()]], ..Self::text(text) }
    }

    /// Transposes a one-row table into one line per column.
    pub(super) fn upright(self) -> Self {
        let names = self.columns.iter().chain(self.wide_columns);
        let width = names.clone().map(|name| name.len() + ": ".len()).fold(11, usize::max);
        let cells = names.zip(self.rows.iter().flatten());
        let above = cells.map(|(name, cell)| format!("{:width$}{cell}", name.to_lowercase() + ":")).collect();
        Self { above, rows: self.rows, ..Self::default() }
    }

    fn table(&self, mode: Mode, has_style: bool) -> Vec<String> {
        if self.columns.is_empty() {
            return Vec::new();
        }
        let wide = if mode == Mode::Wide { self.wide_columns } else { &[] };
        let head: Vec<String> = self.columns.iter().chain(wide).map(|name| (*name).to_owned()).collect();
        let rows = [&head].into_iter().chain(&self.rows);
        let width = |column: usize| {
            rows.clone().map(|row| printable(&row[column]).chars().count()).max().unwrap_or(0)
        };
        let widths: Vec<usize> = (0..head.len()).map(width).collect();
        let line = |row: &Vec<String>| {
            let cells = row
                .iter()
                .zip(&widths)
                .map(|(cell, width)| coloured(format!("{:width$}", printable(cell)), has_style));
            cells.collect::<Vec<_>>().join("  ").trim_end().to_owned()
        };
        let mut lines: Vec<String> = rows.map(line).collect();
        if let Some(head) = lines.first_mut().filter(|_| has_style) {
            *head = format!("\x1b[1m{head}\x1b[0m");
        }
        lines
    }
}

/// Colours the first word if it is a state that needs attention.
fn coloured(text: String, has_style: bool) -> String {
    let (first, rest) = text.split_at(text.find(' ').unwrap_or(text.len()));
    let colour = match first {
        "UNAVAILABLE" | "unavailable" | "down" | "silent" | "aborted" if has_style => 31,
        "DEGRADED" | "degraded" | "suspect" | "notice" if has_style => 33,
        "HEALTHY" if has_style => 32,
        _ => return text,
    };
    format!("\x1b[1;{colour}m{first}\x1b[0m{rest}")
}

impl Mode {
    pub(super) fn print(self, json: &Value, view: &View) -> Result<(), Failure> {
        self.print_all(json, std::slice::from_ref(view))
    }

    /// Prints several views of one response. `-o name` uses only the first.
    pub(super) fn print_all(self, json: &Value, views: &[View]) -> Result<(), Failure> {
        let has_style =
            io::stdout().is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
        let text = |lines: &[String]| {
            lines
                .iter()
                .flat_map(|line| wrapped(line))
                .map(|line| coloured(printable(&line), has_style))
                .collect()
        };
        let parts: Vec<Vec<String>> = match self {
            Self::Json => vec![vec![format!("{json:#}")]],
            Self::Name => {
                vec![views.iter().take(1).flat_map(|view| &view.rows).map(|row| printable(&row[0])).collect()]
            }
            Self::Table | Self::Wide => views
                .iter()
                .flat_map(|view| [text(&view.above), view.table(self, has_style), text(&view.below)])
                .collect(),
        };
        let parts: Vec<String> =
            parts.iter().filter(|part| !part.is_empty()).map(|part| part.join("\n") + "\n").collect();
        write(parts.join("\n").as_bytes()).map(drop)
    }
}

/// Prints one item of a stream. Returns `false` once stdout is closed.
pub(super) fn print_line(mode: Mode, json: &Value, text: &str) -> Result<bool, Failure> {
    let line = if mode == Mode::Json { json.to_string() } else { printable(text) };
    write(format!("{line}\n").as_bytes())
}

/// Writes to stdout. Returns `false` if a reader such as `head` has closed the pipe.
pub(super) fn write(bytes: &[u8]) -> Result<bool, Failure> {
    match io::stdout().write_all(bytes) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(Failure::failed(format!("cannot write to stdout: {error}")))
        }
        written => Ok(written.is_ok()),
    }
}

/// Wraps text to the terminal's width. Doesn't wrap a line with a command, nor any line without a terminal, so that grep works.
fn wrapped(text: &str) -> Vec<String> {
    let size = rustix::termios::tcgetwinsize(io::stdout())
        .ok()
        .filter(|size| size.ws_col > 0 && !text.contains("ruvector-cluster "));
    let width = size.map_or(usize::MAX, |size| MAX_WIDTH.min(size.ws_col.into()));
    let mut lines: Vec<String> = Vec::new();
    for word in text.split(' ') {
        match lines.last_mut() {
            None => lines.push(word.to_owned()),
            Some(line) if line.len() + word.len() < width => line.extend([" ", word]),
            Some(_) => lines.push(format!("  {word}")),
        }
    }
    lines
}

/// Formats a value as JSON, but a string without quotes.
pub(super) fn word(value: &impl Serialize) -> String {
    match json!(value) {
        Value::String(text) => text,
        other => other.to_string(),
    }
}

pub(super) fn maybe(value: Option<impl Display>) -> String {
    value.map_or("-".to_owned(), |value| value.to_string())
}

pub(super) fn list(items: impl IntoIterator<Item = impl Display>) -> String {
    maybe(items.into_iter().map(|item| item.to_string()).reduce(|all, item| all + "," + &item))
}

pub(super) fn yes_or_no(value: bool) -> String {
    if value { "yes" } else { "no" }.to_owned()
}

/// Formats the ETA at the end of a progress line.
pub(super) fn time_left(eta_ms: Option<u64>) -> String {
    eta_ms.map(|ms| format!(", about {} left", duration(ms))).unwrap_or_default()
}

/// Formats what all migrations have yet to do, as clauses that follow their number.
pub(super) fn remaining(moving: Moving) -> String {
    let waiting = if moving.waiting > 0 { format!(", {} waiting", moving.waiting) } else { String::new() };
    format!("{waiting}, {} to copy{}", maybe(moving.bytes_left.map(bytes)), time_left(moving.eta_ms))
}

/// Formats a time for a table.
pub(super) fn time(time: Time) -> String {
    time.to_rfc3339_opts(chrono::SecondsFormat::Secs, true)
}
