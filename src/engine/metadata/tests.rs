//! Tests of the whole state machine: random command sequences and golden scripts.

mod backups;
mod batched_reports;
mod bounds;
pub(crate) mod collections;
mod combined;
mod external_ca;
mod frozen;
mod golden;
mod integrity;
mod kinds;
mod labels;
mod layouts;
mod limits;
mod messages;
mod partitions;
mod properties;
mod recovery;
mod removals;
mod replication_factor;
mod restored;
mod runtime_settings;
mod script;
mod security;
mod sharing;
mod slow_nodes;
mod timeout;
mod wall_clock;

pub(crate) use properties::states_of;

/// Decodes a command from its form in the log.
pub(crate) fn decode_command(json: &serde_json::Value) -> super::Command {
    let field = if json.get("type").is_some() { "command" } else { "extension" };
    let entry = serde_json::json!({"version": super::COMMAND_VERSION, "actor": "test", field: json});
    serde_json::from_value::<super::LogEntry>(entry).unwrap().command
}
