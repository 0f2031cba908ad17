//! The commands of the manual run as they stand: each page's `sh` blocks in order, in one bash, at the repository's root.
//!
//! A page becomes a script in which its prose is blank lines, so that bash counts the lines of the page. The nodes have the
//! ports that the pages name. Each line of a page's `json` blocks must appear in the output.

#![allow(clippy::unwrap_used, reason = "a test that meets an error has failed")]

#[path = "support/harness.rs"]
mod support;

use std::fs::{self, File};
use std::net::TcpListener;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};
use support::process::program;
use support::{DEADLINE, wait_for};

const PAGES: [&str; 3] = ["README.md", "docs/start/tutorial.md", "docs/operating/operations.md"];
/// Of control nodes, of their peers, of data nodes; each pair includes both ends.
const PORTS: [(u16, u16); 3] = [(7000, 7004), (8000, 8004), (7100, 7104)];
/// For one page: several times what it takes.
const PAGE_DEADLINE: Duration = Duration::from_secs(300);
/// Lines of output that a failed page shows.
const TAIL_LINES: usize = 30;

/// What bash reads before the page. Its input ends with this test, however that ends, and then so does its process group.
/// The page's `jobs` and `wait` don't see the process that waits for it.
const PRELUDE: &str = r#"
unset BASH_ENV
( { read -r; kill -KILL 0; } <&0 & )
exec </dev/null
curl() {
    case " $*" in
        *" -f"*) ;;
        *) set -- --fail-with-body "$@" ;;
    esac
    command curl --no-progress-meter "$@"
}
set -e
trap 'echo $LINENO >"$TMPDIR/line"' DEBUG
"#;

/// The last line of each script.
const EPILOGUE: &str = r#"[ -z "$(jobs -rp)" ]    # the page ends what it started"#;

/// The `sh` blocks of a page, each line where it is there.
fn script(page: &str) -> String {
    let mut is_command = false;
    let mut lines = Vec::new();
    for line in page.lines() {
        let is_fence = line.trim_start().starts_with("```");
        lines.push(if is_command && !is_fence { line } else { "" });
        if is_fence {
            is_command = line.trim() == "```sh";
        }
    }
    lines.push(EPILOGUE);
    lines.join("\n") + "\n"
}

/// The lines of a page's `json` blocks.
fn shown_output(page: &str) -> Vec<String> {
    let blocks = page.split("```json\n").skip(1);
    blocks.flat_map(|rest| rest.lines().take_while(|line| *line != "```")).map(str::to_owned).collect()
}

/// A page under way: one bash, and a process group with all that it started.
struct Run<'a> {
    page: &'a str,
    script: String,
    shown_output: Vec<String>,
    folder: tempfile::TempDir,
    bash: Child,
}

impl<'a> Run<'a> {
    fn start(page: &'a str) -> Self {
        let root = Path::new(env!("CARGO_MANIFEST_DIR"));
        let text = fs::read_to_string(root.join(page)).unwrap();
        let script = script(&text);
        let folder = tempfile::tempdir().unwrap();
        let file = |name: &str| folder.path().join(name);
        fs::write(file("prelude"), PRELUDE).unwrap();
        fs::write(file("page"), &script).unwrap();
        let output = File::create(file("output")).unwrap();

        let programs = program("vector-node").parent().unwrap().display().to_string();
        let bash = Command::new("bash")
            .arg(file("page"))
            .current_dir(root)
            .env("BASH_ENV", file("prelude"))
            .env("PATH", format!("{programs}:{}", std::env::var("PATH").unwrap()))
            .env("TMPDIR", folder.path())
            .stdin(Stdio::piped())
            .stdout(output.try_clone().unwrap())
            .stderr(output)
            .process_group(0)
            .spawn()
            .unwrap();
        Self { page, script, shown_output: shown_output(&text), folder, bash }
    }

    /// The command that runs, or ran last, with its place.
    fn command(&self) -> String {
        let line = fs::read_to_string(self.folder.path().join("line")).unwrap_or_default();
        let text = line.trim().parse().ok().and_then(|line: usize| self.script.lines().nth(line - 1));
        format!("{}:{}: {}", self.page, line.trim(), text.unwrap_or_default())
    }

    fn output(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.folder.path().join("output")).unwrap()).into_owned()
    }

    fn last_output(&self) -> String {
        let output = self.output();
        let lines: Vec<&str> = output.lines().collect();
        lines[lines.len().saturating_sub(TAIL_LINES)..].join("\n")
    }

    async fn finish(mut self) {
        let ended = wait_for("the page to end", PAGE_DEADLINE, async || {
            self.bash.try_wait().unwrap().ok_or_else(|| format!("{}\n{}", self.command(), self.last_output()))
        });
        let ended = ended.await;
        assert!(ended.success(), "{}\nended with {ended}:\n{}", self.command(), self.last_output());
        let output = self.output();
        for line in &self.shown_output {
            assert!(output.contains(line), "{} shows {line}, but printed:\n{output}", self.page);
        }
    }
}

impl Drop for Run<'_> {
    fn drop(&mut self) {
        // Fails only where none is left.
        kill_process_group(Pid::from_child(&self.bash), Signal::KILL).ok();
        self.bash.wait().ok();
    }
}

#[tokio::test]
async fn every_command_of_the_manual_runs() {
    for page in PAGES {
        wait_for("the ports of the manual's examples to be free on 127.0.0.1", DEADLINE, async || {
            let taken = PORTS.into_iter().flat_map(|(first, last)| first..=last);
            let taken: Vec<u16> =
                taken.filter(|port| TcpListener::bind(("127.0.0.1", *port)).is_err()).collect();
            if taken.is_empty() { Ok(()) } else { Err(format!("other processes listen on {taken:?}")) }
        })
        .await;
        Run::start(page).finish().await;
    }
}

#[test]
fn commands_keep_their_lines() {
    let page = "# Page\n```sh\nfirst\n```\n```text\nnot run\n```\n   ```sh\n   second\n   ```\n";
    assert_eq!(script(page), format!("\n\nfirst\n\n\n\n\n\n   second\n\n{EPILOGUE}\n"));
}
