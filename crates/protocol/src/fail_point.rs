//! Fail points: named locations in the code where a test can kill the process or skip an action. For test builds only.
//!
//! Without the feature `fail-points`, every fail point returns the constant [`Go::On`] (continue), so the compiler removes the
//! check. A release build with the feature does not compile.
//!
//! With the feature, the fail point `NAME` looks for two files. The environment variable `RUVECTOR_CLUSTER_FAIL_POINTS` gives
//! their directory.
//! - If the file `kill.NAME` exists, the process removes the file and kills itself with SIGKILL. So the kill happens only once.
//! - While the file `hold.NAME` exists, the action at the fail point is skipped.

#[cfg(all(feature = "fail-points", not(debug_assertions)))]
compile_error!("a release build must not contain fail points: disable the feature `fail-points`");

/// What the code at a fail point must do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Go {
    /// Continue normally.
    On,
    /// Skip the action at the fail point, as if it were lost.
    Without,
}

/// Evaluates the fail point `kind.name`.
#[cfg(not(feature = "fail-points"))]
#[inline]
pub fn pass(_kind: &str, _name: impl std::fmt::Display) -> Go {
    Go::On
}

/// Evaluates the fail point `kind.name`.
#[cfg(feature = "fail-points")]
pub fn pass(kind: &str, name: impl std::fmt::Display) -> Go {
    use std::path::PathBuf;
    use std::sync::OnceLock;

    static FOLDER: OnceLock<Option<PathBuf>> = OnceLock::new();
    let folder = FOLDER.get_or_init(|| std::env::var_os("RUVECTOR_CLUSTER_FAIL_POINTS").map(PathBuf::from));
    let Some(folder) = folder else { return Go::On };
    if std::fs::remove_file(folder.join(format!("kill.{kind}.{name}"))).is_ok() {
        eprintln!("killed at the fail point {kind}.{name}");
        let killed = rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::KILL);
        // A signal to the calling process is delivered before the call returns.
        unreachable!("the process lives after {killed:?}");
    }
    if folder.join(format!("hold.{kind}.{name}")).exists() { Go::Without } else { Go::On }
}
