//! Parses the log filter from `--log` and `RUST_LOG`, and rejects typos.
//!
//! `tracing` treats a bare word as the name of a target (a module), and logs only that target. So without this check, the typo
//! `inof` for `info` would silence the log.

use std::str::FromStr;

use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::LevelFilter;

use crate::typo::nearest;

const LEVELS: [&str; 6] = ["off", "error", "warn", "info", "debug", "trace"];

/// The log targets of the two programs, which are valid as bare words.
const TARGETS: [&str; 23] = [
    "axum",
    "chitchat",
    "h2",
    "hyper",
    "hyper_util",
    "mio",
    "openraft",
    "reqwest",
    "ruvector_cluster",
    "ruvector_cluster_client",
    "ruvector_cluster_data_node",
    "ruvector_cluster_process",
    "ruvector_cluster_protocol",
    "ruvector_cluster_raft",
    "ruvector_cluster_storage",
    "ruvector_core",
    "rustls",
    "sled",
    "tokio",
    "tokio_util",
    "tower",
    "vector_node",
    "want",
];

/// Parses a filter such as `info` or `ruvector_cluster=debug,warn`.
///
/// # Errors
/// A sentence that names the invalid directive and suggests a correction.
pub fn parse(text: &str) -> Result<EnvFilter, String> {
    let directives: Vec<&str> = text.split(',').map(str::trim).filter(|part| !part.is_empty()).collect();
    directives.iter().try_for_each(|directive| check(directive))?;
    let directives: Vec<String> = directives.into_iter().flat_map(translate_client_target).collect();
    EnvFilter::try_new(directives.join(",")).map_err(|error| format!("{text:?}: {error}"))
}

/// Rewrites a directive for `ruvector_cluster_client`, which only re-exports, to the crates that emit its events.
fn translate_client_target(directive: &str) -> Vec<String> {
    let Some(rest) = directive.strip_prefix("ruvector_cluster_client") else {
        return vec![directive.to_owned()];
    };
    match rest.strip_prefix("::data_node") {
        Some(rest) => vec![format!("ruvector_cluster_data_node{rest}")],
        None => vec![format!("ruvector_cluster_data_node{rest}"), format!("ruvector_cluster_protocol{rest}")],
    }
}

fn check(directive: &str) -> Result<(), String> {
    if !directive.contains(['=', '[']) {
        let part = directive.split("::").next().unwrap_or_default();
        if LevelFilter::from_str(directive).is_ok() || TARGETS.contains(&part) {
            return Ok(());
        }
        let meant = meant(directive, LEVELS.into_iter().chain(TARGETS));
        return Err(format!(
            "{directive:?} is not a log level or a known log target{meant}; the levels are {}; if you meant a \
             target (a module), add a level, as in `{directive}=debug`",
            LEVELS.join(", ")
        ));
    }
    if let Err(error) = EnvFilter::try_new(directive) {
        let level = directive.rsplit('=').next().unwrap_or_default();
        return Err(format!("{directive:?}: {error}{}", meant(level, LEVELS)));
    }
    Ok(())
}

fn meant<'a>(typed: &str, names: impl IntoIterator<Item = &'a str>) -> String {
    nearest(typed, names).map(|name| format!(" (`{name}`?)")).unwrap_or_default()
}

/// Parses the filter in `RUST_LOG`, or `default` if that is unset or empty.
///
/// # Errors
/// A sentence that names the variable and what is wrong with it.
pub fn from_environment(default: &str) -> Result<EnvFilter, String> {
    let given = std::env::var_os("RUST_LOG").unwrap_or_default();
    let given = given.to_str().ok_or("RUST_LOG: is not UTF-8")?;
    parse(if given.trim().is_empty() { default } else { given }).map_err(|why| format!("RUST_LOG: {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mistyped_level_is_rejected_with_suggestion() {
        for (text, named) in [
            ("inof", "`info`"),
            ("inof,openraft=error", "`info`"),
            ("openraft=error,wran", "`warn`"),
            ("raft=debgu,info", "`debug`"),
            ("ruvector_clutser", "`ruvector_cluster`"),
            ("nothing_like_it", "levels are off, error"),
        ] {
            let refused = parse(text).unwrap_err();
            assert!(refused.contains(named), "{text}: {refused}");
        }
    }

    #[test]
    fn filter_on_the_client_crate_selects_the_crates_behind_it() {
        let filter = parse("ruvector_cluster_client=debug").unwrap().to_string();
        assert!(filter.contains("ruvector_cluster_data_node=debug"), "{filter}");
        assert!(filter.contains("ruvector_cluster_protocol=debug"), "{filter}");
        let filter = parse("ruvector_cluster_client::data_node::agent=trace").unwrap().to_string();
        assert_eq!(filter, "ruvector_cluster_data_node::agent=trace");
    }

    #[test]
    fn valid_filters_are_accepted() {
        for text in [
            "info",
            "INFO",
            "off",
            "3",
            "raft=debug,info",
            "info,openraft=error,sled=warn,chitchat=warn",
            "info, openraft=error",
            "ruvector_cluster::api",
            "ruvector_cluster",
            "warn,my_crate::part=trace",
            "[request]=debug",
            "app[request{id=3}]=trace,warn",
        ] {
            if let Err(refused) = parse(text) {
                panic!("{text}: {refused}");
            }
        }
    }
}
