//! What an admin command prints on stderr: notes, progress and confirmation prompts.

use std::io::{self, IsTerminal, Write};

use ruvector_cluster_security::redact;

use super::failure::{Exit, Failure, printable};

fn write(text: &str) {
    // The command continues even if stderr is closed.
    io::stderr().write_all(redact(text).as_bytes()).ok();
}

pub(super) fn note(text: &str) {
    text.lines().for_each(|line| write(&format!("{}\n", printable(line))));
}

/// Shows the progress of long work. Rewrites one line on a terminal, and otherwise prints a line per step.
#[derive(Default)]
pub(super) struct Progress {
    step: String,
    notice: String,
    is_shown: bool,
}

impl Progress {
    /// Shows the current step. A change of `figures` alone is not a new step.
    pub(super) fn show(&mut self, step: &str, figures: &str) {
        let line = printable(&format!("{step}{figures}"));
        if io::stderr().is_terminal() {
            let width =
                rustix::termios::tcgetwinsize(io::stderr()).ok().and_then(|size| size.ws_col.checked_sub(1));
            write(&format!("\r\x1b[K{}", line.chars().take(width.unwrap_or(79).into()).collect::<String>()));
            self.is_shown = true;
        } else if self.step != step {
            note(&line);
        }
        step.clone_into(&mut self.step);
    }

    /// Prints permanent lines, unless they equal the previous notice.
    pub(super) fn notice(&mut self, text: &str) {
        if self.notice != text {
            self.clear();
            note(text);
            text.clone_into(&mut self.notice);
        }
    }

    pub(super) fn clear(&mut self) {
        if std::mem::take(&mut self.is_shown) {
            write("\r\x1b[K");
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.clear();
    }
}

#[derive(clap::Args)]
pub(super) struct Consent {
    /// Skip the confirmation prompt for data loss; required without a terminal
    #[arg(long, short)]
    yes: bool,
}

impl Consent {
    /// Prints what is about to happen, and fails unless the operator agrees.
    pub(super) fn confirm(&self, what: &str) -> Result<(), Failure> {
        note(what);
        if self.yes {
            return Ok(());
        }
        if !(io::stdin().is_terminal() && io::stderr().is_terminal()) {
            return Err(Failure::new(
                Exit::Usage,
                "nothing was done: this command can lose data, and needs --yes when there is no terminal to confirm on",
            ));
        }
        write("Type yes to continue: ");
        let mut answer = String::new();
        io::stdin().read_line(&mut answer).map_err(Failure::failed)?;
        if answer.trim().eq_ignore_ascii_case("yes") {
            Ok(())
        } else {
            Err(Failure::failed("nothing was done"))
        }
    }
}
