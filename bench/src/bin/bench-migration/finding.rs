//! One row of the result table: a measured value, and the requirement that it must meet.

use crate::testbed::Tls;
use ruvector_cluster_local::progress::format_count;
use ruvector_cluster_witness::requests::{Kind, RequestLog};

/// The first two lines of the Markdown table.
const TABLE_HEAD: &str = "| Measurement | TLS | Measured | Required | Holds |\n|---|---|---|---|---|";
/// The number of failed requests that are printed.
const MAX_PRINTED: usize = 5;

/// Whether a requirement is met.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Holds,
    Missed,
    /// The run lacks an input that the check needs.
    Unchecked,
}

impl From<bool> for Verdict {
    fn from(holds: bool) -> Self {
        if holds { Self::Holds } else { Self::Missed }
    }
}

/// A measured value.
#[derive(Debug)]
pub(crate) struct Finding {
    what: String,
    measured: String,
    /// `None` if the value is only for information.
    requirement: Option<(String, Verdict)>,
}

impl Finding {
    /// Creates a finding without a requirement.
    pub(crate) fn new(what: impl Into<String>, measured: impl ToString) -> Self {
        Self { what: what.into(), measured: measured.to_string(), requirement: None }
    }

    pub(crate) fn require(self, required: impl Into<String>, verdict: impl Into<Verdict>) -> Self {
        Self { requirement: Some((required.into(), verdict.into())), ..self }
    }

    pub(crate) fn without_requirement(self) -> Self {
        Self { requirement: None, ..self }
    }

    /// Creates a finding for a count that must be 0.
    pub(crate) fn zero(what: impl Into<String>, count: usize) -> Self {
        Self::new(what, format_count(count)).require("0", count == 0)
    }

    /// Requires that no recorded request failed or returned a wrong result. Prints the first few that did.
    pub(crate) fn no_bad_requests(event: &str, log: &RequestLog) -> Self {
        let failures = log.failures();
        let total = log.total() + failures.len();
        let mut bad = log.wrong_results(&[Kind::Read, Kind::Search]);
        bad.extend(failures.into_iter().map(|failure| failure.description));
        bad.iter().take(MAX_PRINTED).for_each(|what| println!("    {what}"));
        let measured = format!("{} of {}", format_count(bad.len()), format_count(total));
        Self::new(format!("{event}: failed or wrong requests"), measured)
            .require("0", bad.is_empty() && total > 0)
    }

    pub(crate) fn verdict(&self) -> Option<Verdict> {
        self.requirement.as_ref().map(|(_, verdict)| *verdict)
    }

    /// Formats the finding as a row of the Markdown table.
    pub(crate) fn row(&self, tls: Tls) -> String {
        let tls = match tls {
            Tls::Off => "off",
            Tls::On => "on",
        };
        let (required, holds) = match &self.requirement {
            None => ("-", "-"),
            Some((required, Verdict::Holds)) => (required.as_str(), "yes"),
            Some((required, Verdict::Missed)) => (required.as_str(), "**no**"),
            Some((required, Verdict::Unchecked)) => (required.as_str(), "not checked"),
        };
        // An error message may contain characters that end a cell or a row.
        let measured = self.measured.replace(['|', '\n'], " ");
        format!("| {} | {tls} | {measured} | {required} | {holds} |", self.what)
    }
}

/// Prints the result table. Returns whether no requirement was missed.
pub(crate) fn print_table(title: &str, rows: &[(Tls, Finding)]) -> bool {
    println!("\n{title}\n\n{TABLE_HEAD}");
    rows.iter().for_each(|(tls, finding)| println!("{}", finding.row(*tls)));
    let count = |verdict| rows.iter().filter(|(_, finding)| finding.verdict() == Some(verdict)).count();
    let (holds, missed, unchecked) =
        (count(Verdict::Holds), count(Verdict::Missed), count(Verdict::Unchecked));
    let result = if missed == 0 { "OK" } else { "FAILED" };
    println!("\n{result}: {holds} met, {missed} missed, {unchecked} not checked");
    missed == 0
}
