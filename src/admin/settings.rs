//! `settings`: shows and changes the cluster settings that are not fixed at bootstrap, and the fields of the rebalancing policy.

mod change;

use ruvector_cluster_process::arguments::{duration_ms, ratio_thousandths, size_bytes, switch};
use ruvector_cluster_protocol::ids::Thousandths;
use ruvector_cluster_protocol::wire::{RuntimeSettings, WithoutQuorum};
use serde_json::{Value, json};

use super::collections::catalog::Catalog;
use super::connected::typed;
use super::failure::{Exit, Failure};
use super::output::View;
use super::policy;
use super::rebalance::pair;
use super::target::Target;
use crate::engine::text::{bytes, duration, share};

const PATH: &str = "/v1/settings";
const WITHOUT_QUORUM: &str = "without_quorum";
const REPLICATION_FACTOR: &str = "replication_factor";
const FAILURE_TIMEOUT_MS: &str = "failure_timeout_ms";
const MIN_IN_SYNC: &str = "min_in_sync";
const MEMORY_WATERMARK: &str = "memory_watermark";
const SPLIT_BYTES: &str = "split_bytes";
const SPLIT_HOT: &str = "split_hot";
const SPLIT_INTERVAL_MS: &str = "split_interval_ms";
const STOP_GRACE_MS: &str = "stop_grace_ms";
const START_LIMIT_MS: &str = "start_limit_ms";
const START_STALL_MS: &str = "start_stall_ms";
const SET_ASIDE_SLOW_NODES: &str = "set_aside_slow_nodes";
const KEYS: [&str; 12] = [
    WITHOUT_QUORUM,
    REPLICATION_FACTOR,
    SPLIT_BYTES,
    SPLIT_HOT,
    SPLIT_INTERVAL_MS,
    MIN_IN_SYNC,
    MEMORY_WATERMARK,
    FAILURE_TIMEOUT_MS,
    STOP_GRACE_MS,
    START_LIMIT_MS,
    START_STALL_MS,
    SET_ASIDE_SLOW_NODES,
];

#[derive(clap::Subcommand)]
pub(super) enum Verb {
    /// Show the settings and the rebalancing policy; `events --kind settings,policy` shows who changed them
    Show {
        /// Show only these settings
        #[arg(value_name = "KEY")]
        keys: Vec<String>,
    },
    /// Change settings
    #[command(after_help = "\
Settings:
  failure_timeout_ms=5s      declare a data node down after this long without a heartbeat
  memory_watermark=90%       data nodes that use this much of their memory take no new copies
  min_in_sync=2              refuse writes to shards with fewer in-sync copies (1 to replication_factor)
  replication_factor=3       add or remove copies until each shard has this many (1 to 7)
  set_aside_slow_nodes=off   only report a slow data node, and keep it in service
  split_bytes=1GiB|off       split the shards that are larger; a split can't be undone
  split_hot=on|off           split the shards that have more load than any node's share
  split_interval_ms=10m      wait this long before splitting a shard again automatically
  start_limit_ms=1h          wait at most this long for a starting data node before rebuilding its copies
  start_stall_ms=2m          stop waiting for a start that makes no progress for this long
  stop_grace_ms=5m           wait this long for a data node that has stopped gracefully
  without_quorum=serve|stop  what data nodes do while the control cluster has no quorum

The fields of the rebalancing policy, such as down_grace_ms=2m, are settings too; `settings show` lists them.
The settings for copies and splits are those of the collection `default`, and the defaults for new collections.
Existing named collections keep their own, unless you pass --all-collections. `collections set` changes one of them.")]
    Set(change::Change),
}

/// Parses `KEY=VALUE` into a field of the request. Like `rebalance policy set`, it ignores case and accepts `-` for `_`.
fn setting(text: &str) -> Result<(String, Value), String> {
    let (key, value) = pair(&text.to_lowercase())?;
    let value = value.trim();
    let copies = || value.parse::<u32>().map_err(|_| format!("{value:?} is not a number of copies"));
    let millis = || value.parse::<u64>().or_else(|_| duration_ms(value));
    let (key, value): (&str, Value) = match key.trim().replace('-', "_").as_str() {
        WITHOUT_QUORUM => {
            let parsed = serde_json::from_value::<WithoutQuorum>(value.into());
            (WITHOUT_QUORUM, json!(parsed.map_err(|_| format!("{value:?} is neither serve nor stop"))?))
        }
        REPLICATION_FACTOR => (REPLICATION_FACTOR, copies()?.into()),
        MIN_IN_SYNC => (MIN_IN_SYNC, copies()?.into()),
        MEMORY_WATERMARK => (MEMORY_WATERMARK, json!(Thousandths(ratio_thousandths(value)?))),
        SPLIT_BYTES if matches!(value, "off" | "none" | "null" | "never") => (SPLIT_BYTES, Value::Null),
        SPLIT_BYTES if size_bytes(value) == Ok(0) => return Err("must be above 0, or off".to_owned()),
        SPLIT_BYTES => (SPLIT_BYTES, size_bytes(value).map_err(|why| format!("{why}, or off"))?.into()),
        SPLIT_HOT => (SPLIT_HOT, switch(value)?.into()),
        SET_ASIDE_SLOW_NODES => (SET_ASIDE_SLOW_NODES, switch(value)?.into()),
        SPLIT_INTERVAL_MS | "split_interval" => (SPLIT_INTERVAL_MS, millis()?.into()),
        FAILURE_TIMEOUT_MS | "failure_timeout" => (FAILURE_TIMEOUT_MS, millis()?.into()),
        STOP_GRACE_MS | "stop_grace" => (STOP_GRACE_MS, millis()?.into()),
        START_LIMIT_MS | "start_limit" => (START_LIMIT_MS, millis()?.into()),
        START_STALL_MS | "start_stall" => (START_STALL_MS, millis()?.into()),
        _ => return policy::field(&key, value, &KEYS),
    };
    Ok((key.to_owned(), value))
}

impl Verb {
    pub(super) async fn run(self, target: &Target) -> Result<(), Failure> {
        let cluster = target.connect_for_data().await?;
        match self {
            Self::Set(change) => change.run(target, &cluster).await,
            Self::Show { keys } => {
                let (json, _) = cluster.get::<RuntimeSettings>(PATH).await?;
                let fields = policy::Change::plan(&cluster, Vec::new()).await?.old;
                let shown = print(target, &json, &fields, &keys)?;
                change::note_differences(&Catalog::fetch(&cluster).await?, &shown);
                Ok(())
            }
        }
    }
}

/// Prints the settings and the policy's fields as one list, or only `keys` if there are any. Returns the printed JSON.
fn print(target: &Target, settings: &Value, fields: &Value, keys: &[String]) -> Result<Value, Failure> {
    let (mut json, mut rows) = (settings.clone(), rows(&typed(settings)?));
    for [key, value, _, meaning] in policy::rows(fields) {
        json[&key] = fields[&key].clone();
        rows.push(vec![key, value, meaning]);
    }
    if !keys.is_empty() {
        let mut chosen = json!({});
        for key in keys {
            let unknown =
                || Failure::new(Exit::Usage, format!("{key}: unknown key; `settings show` lists the keys"));
            let key = policy::find_key(&json, key).ok_or_else(unknown)?;
            chosen[key] = json[key].clone();
        }
        rows.retain(|row| chosen.get(&row[0]).is_some());
        json = chosen;
    }
    target.output.print(&json, &View { columns: &["KEY", "VALUE", "MEANING"], rows, ..View::default() })?;
    Ok(json)
}

/// Omits the settings that an older control node lacks.
fn rows(settings: &RuntimeSettings) -> Vec<Vec<String>> {
    let row = |key: &str, value: String, meaning: &str| vec![key.to_owned(), value, meaning.to_owned()];
    let mut rows =
        vec![row(WITHOUT_QUORUM, settings.without_quorum.to_string(), meaning(settings.without_quorum))];
    let copies =
        "copies of each shard; after a change, `status` shows the migrations that add or remove them";
    rows.extend(
        settings.replication_factor.map(|factor| row(REPLICATION_FACTOR, factor.to_string(), copies)),
    );
    if let Some(minimum) = settings.min_in_sync {
        let meaning = if minimum > 1 && settings.replication_factor == Some(minimum) {
            "every copy must be in sync: a shard refuses writes while any of its nodes is stopped"
        } else {
            "a shard with fewer in-sync copies refuses writes"
        };
        rows.push(row(MIN_IN_SYNC, minimum.to_string(), meaning));
    }
    if let Some(watermark) = settings.memory_watermark {
        let meaning = "a data node that uses this much of its memory takes no new copies";
        rows.push(row(MEMORY_WATERMARK, share(watermark.0), meaning));
    }
    if let Some(interval_ms) = settings.split_interval_ms {
        let interval = format!("a shard splits automatically at most once in {}", duration(interval_ms));
        rows.extend([
            match settings.split_bytes {
                Some(limit) => {
                    row(SPLIT_BYTES, limit.to_string(), &format!("shards larger than {} split", bytes(limit)))
                }
                None => row(SPLIT_BYTES, "off".to_owned(), "no shard splits because of its size"),
            },
            row(
                SPLIT_HOT,
                settings.split_hot.to_string(),
                "whether shards with more load than any node's share split",
            ),
            row(SPLIT_INTERVAL_MS, interval_ms.to_string(), &interval),
        ]);
    }
    if let Some(timeout_ms) = settings.failure_timeout_ms {
        let mut meaning = format!("a silent data node is declared down after {}", duration(timeout_ms));
        if let Some(longest_ms) = settings.longest_failure_timeout_ms.filter(|ms| *ms > timeout_ms) {
            meaning += &format!("; still {} for some, whose leases may be that long", duration(longest_ms));
        }
        rows.push(row(FAILURE_TIMEOUT_MS, timeout_ms.to_string(), &meaning));
    }
    for (key, value_ms, meaning) in [
        (STOP_GRACE_MS, settings.stop_grace_ms, "a gracefully stopped data node keeps its copies for"),
        (START_LIMIT_MS, settings.start_limit_ms, "a starting data node keeps its copies for at most"),
        (START_STALL_MS, settings.start_stall_ms, "a start has stalled if it makes no progress for"),
    ] {
        rows.extend(value_ms.map(|ms| row(key, ms.to_string(), &format!("{meaning} {}", duration(ms)))));
    }
    let meaning = "whether a slow data node loses its primaries and leaves the in-sync sets";
    rows.extend(
        settings.set_aside_slow_nodes.map(|is_on| row(SET_ASIDE_SLOW_NODES, is_on.to_string(), meaning)),
    );
    rows
}

fn meaning(value: WithoutQuorum) -> &'static str {
    if value == WithoutQuorum::Serve {
        "data nodes keep serving while the control cluster has no quorum; older builds stop"
    } else {
        "data nodes stop serving while the control cluster has no quorum"
    }
}
