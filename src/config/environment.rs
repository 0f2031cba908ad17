//! Reads this program's environment variables, whose names begin with `RUVECTOR_CLUSTER_`, and detects mistyped names.
//!
//! Scripts and other software also set variables with this prefix. For example, Kubernetes sets `RUVECTOR_CLUSTER_SERVICE_HOST`
//! for a service named `ruvector-cluster`. An unknown name is therefore rejected only if it looks like a mistyped option.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

use ruvector_cluster_process::typo::nearest;

use super::error::ConfigError;
use super::options::{ENV_PREFIX, OPTIONS, OptionSpec};

/// Variables that other commands and the tests read.
const OF_OTHER_COMMANDS: [&str; 5] = ["ACCESS", "FAIL_POINTS", "MUTANT", "TOKEN", "URL"];

/// Converts the environment to strings. Skips other programs' variables that are not UTF-8.
///
/// # Errors
/// `ConfigError` naming a variable that has this program's prefix and is not UTF-8.
pub fn environment(
    variables: impl IntoIterator<Item = (OsString, OsString)>,
) -> Result<BTreeMap<String, String>, ConfigError> {
    let mut read = BTreeMap::new();
    for (name, value) in variables {
        let is_ours = name.as_bytes().starts_with(ENV_PREFIX.as_bytes());
        match (name.into_string(), value.into_string()) {
            (Ok(name), Ok(value)) => drop(read.insert(name, value)),
            (name, _) if is_ours => {
                let key = name.unwrap_or_else(|name| name.to_string_lossy().into_owned());
                return Err(ConfigError { key, why: "is not UTF-8".to_owned() });
            }
            _ => {}
        }
    }
    Ok(read)
}

/// Returns the names that have this program's prefix but are not options, so that they can be logged.
pub fn unknown_variables(environment: &BTreeMap<String, String>) -> Vec<String> {
    let names = options();
    let is_unknown = |name: &&String| {
        let own = name.strip_prefix(ENV_PREFIX).unwrap_or_default();
        let is_known = names.contains(name) || OF_OTHER_COMMANDS.contains(&own);
        !own.is_empty() && !is_known && !is_of_a_service(own)
    };
    environment.keys().filter(is_unknown).cloned().collect()
}

/// Rejects a name that differs from an option's by a letter or two.
pub(super) fn check_names(environment: &BTreeMap<String, String>) -> Result<(), ConfigError> {
    let names = options();
    for name in environment.keys().filter(|name| !names.contains(name)) {
        let Some(typed) = name.strip_prefix(ENV_PREFIX).filter(|own| !is_of_a_service(own)) else { continue };
        if let Some(meant) = nearest(typed, names.iter().map(|name| &name[ENV_PREFIX.len()..])) {
            let why = format!(
                "is not a known option: did you mean {ENV_PREFIX}{meant}? Rename the variable, or unset it"
            );
            return Err(ConfigError { key: name.clone(), why });
        }
    }
    Ok(())
}

/// Returns whether Kubernetes sets this variable for a service. Such names end in `_SERVICE_HOST`, `_SERVICE_PORT`,
/// `_SERVICE_PORT_HTTP`, `_PORT`, `_PORT_7000_TCP`, `_PORT_7000_TCP_ADDR` and so on. The service's name may extend this
/// program's, as in `ruvector-cluster-peers`. Source: Kubernetes, `pkg/kubelet/envvars/envvars.go`.
fn is_of_a_service(own: &str) -> bool {
    let name = format!("_{own}");
    let is_number = |rest: &str| rest.starts_with(|first: char| first.is_ascii_digit());
    name.contains("_SERVICE_HOST")
        || name.contains("_SERVICE_PORT")
        || name.ends_with("_PORT")
        || name.split("_PORT_").skip(1).any(is_number)
}

fn options() -> Vec<String> {
    OPTIONS.iter().map(OptionSpec::env).chain([format!("{ENV_PREFIX}CONFIG")]).collect()
}
