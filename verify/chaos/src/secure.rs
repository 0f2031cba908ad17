//! Support for `--secure`: all nodes use TLS, and this process's clients use the admin token.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use anyhow::Result;
use ruvector_cluster_security::{Access, Credentials, SecurityDir, now_ms};

/// The output directory of `security init`, and the admin's credentials. They can be global, since a process does only one run.
static SECURE: OnceLock<(PathBuf, Credentials)> = OnceLock::new();

/// Enables security for the run.
pub(crate) fn init(work: &Path) -> Result<()> {
    let out = work.join("sec");
    // The address is a placeholder: nodes and clients get their addresses elsewhere.
    SecurityDir::init(&out, &["unused.invalid:1".to_owned()], now_ms())?;
    let credentials = Credentials::of_client(&Access::read_file(&out.join("admin.json"))?)?;
    SECURE.get_or_init(|| (out, credentials));
    Ok(())
}

/// Returns the flag that passes one of the security files to a node, or `None` if the run is not secure.
pub(crate) fn flag(name: &str, file: &str) -> Option<String> {
    SECURE.get().map(|(out, _)| format!("{name}={}", out.join(file).display()))
}

pub(crate) fn credentials() -> Option<&'static Credentials> {
    SECURE.get().map(|(_, credentials)| credentials)
}
