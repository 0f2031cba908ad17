//! `--secure`: all nodes speak TLS, and the clients of this process have the admin's token.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use anyhow::Result;
use ruvector_cluster_client::security::{Access, Credentials, Https, NodeKind, SecurityDir, now_ms};

/// The folder of `security init`, and the admin's credentials. A process makes one run.
static SECURE: OnceLock<(PathBuf, Credentials)> = OnceLock::new();

/// Makes the run a secure one.
pub(crate) fn init(work: &Path) -> Result<()> {
    let out = work.join("sec");
    // Nodes and clients get their addresses otherwise.
    SecurityDir::init(&out, &["unused.invalid:1".to_owned()], now_ms())?;
    let credentials = Credentials::of_client(&Access::read_file(&out.join("admin.json"))?)?;
    SECURE.get_or_init(|| (out, credentials));
    Ok(())
}

/// The flag that gives a node one of the files, in a secure run.
pub(crate) fn flag(name: &str, file: &str) -> Option<String> {
    SECURE.get().map(|(out, _)| format!("{name}={}", out.join(file).display()))
}

pub(crate) fn credentials() -> Option<&'static Credentials> {
    SECURE.get().map(|(_, credentials)| credentials)
}

/// A client with connections of its own.
pub(crate) fn https(kind: NodeKind) -> Option<Https> {
    credentials().map(|credentials| Https::new(credentials, kind))
}
