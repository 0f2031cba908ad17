//! Prints a command's result in the chosen mode.

use std::io::{self, IsTerminal, Write};

use ruvector_cluster_client::wire::Time;
use serde_json::Value;

use super::failure::{Failure, printable};

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Mode {
    /// For people
    Table,
    /// With all columns
    Wide,
    /// As the API has it
    Json,
    /// Names alone, for xargs
    Name,
}

/// A result for people: sentences, a table, and sentences again. The first column has the names.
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

    fn table(&self, mode: Mode) -> Vec<String> {
        let wide = if mode == Mode::Wide { self.wide_columns } else { &[] };
        let head: Vec<String> = self.columns.iter().chain(wide).map(|name| (*name).to_owned()).collect();
        let rows = [&head].into_iter().filter(|head| !head.is_empty()).chain(&self.rows);
        let width = |column: usize| {
            rows.clone().map(|row| printable(&row[column]).chars().count()).max().unwrap_or(0)
        };
        let widths: Vec<usize> = (0..head.len()).map(width).collect();
        let line = |row: &Vec<String>| {
            let cells = row.iter().zip(&widths).map(|(cell, width)| format!("{:width$}", printable(cell)));
            cells.collect::<Vec<_>>().join("  ").trim_end().to_owned()
        };
        let mut lines: Vec<String> = rows.map(line).collect();
        let has_style =
            io::stdout().is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
        if let Some(head) = lines.first_mut().filter(|_| has_style) {
            *head = format!("\x1b[1m{head}\x1b[0m");
        }
        lines
    }
}

impl Mode {
    pub(super) fn print(self, json: &Value, view: &View) -> Result<(), Failure> {
        let text = |lines: &[String]| lines.iter().map(|line| printable(line)).collect::<Vec<_>>();
        let parts = match self {
            Self::Json => vec![vec![format!("{json:#}")]],
            Self::Name => vec![view.rows.iter().map(|row| printable(&row[0])).collect()],
            Self::Table | Self::Wide => vec![text(&view.above), view.table(self), text(&view.below)],
        };
        let parts: Vec<String> =
            parts.iter().filter(|part| !part.is_empty()).map(|part| part.join("\n") + "\n").collect();
        match io::stdout().write_all(parts.join("\n").as_bytes()) {
            // A reader such as `head` has seen enough.
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
                Err(Failure::failed(format!("can't print: {error}")))
            }
            Ok(()) | Err(_) => Ok(()),
        }
    }
}

/// A time for a table.
pub(super) fn time(time: Time) -> String {
    time.to_rfc3339_opts(chrono::SecondsFormat::Secs, true)
}
