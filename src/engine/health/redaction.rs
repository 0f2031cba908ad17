//! Removes the data of other collections from a response to a token that is limited to some collections.
//!
//! Control nodes store no rows, but their diagnoses quote the ids of rows, and the messages of databases and programs. Those
//! texts spread into findings, events, explanations and migrations, and released builds have stored some. So this filters the
//! finished JSON, and covers every route alike.
//!
//! An object belongs to the collection of the shard that it names, or else to that of its parent. A finding of the whole
//! cluster may be about any collection, and so may the reason why a node is not safe to stop.
//!
//! To ensure correctness, a text must put each id in double quotes, or behind one of the [`MESSAGE_STARTS`].

use std::collections::BTreeSet;

use ruvector_cluster_protocol::ids::{CollectionId, ShardId};
use serde_json::{Map, Value};

use super::code::Code;
use crate::engine::metadata::Metadata;

const HIDDEN: &str = "[hidden from this token]";
/// The fields that hold sentences.
const TEXTS: [&str; 6] = ["detail", "summary", "error", "reason", "advice", "waits_for"];
/// The fields whose keys a user chooses.
const FREE_FORM: [&str; 3] = ["config", "labels", "placement"];
const ID_LISTS: [&str; 3] = ["damaged_ids", "lost_ids", "differing_ids"];
/// What precedes a message of a database or a program (`Condition::sentence`). It may have any part of a row.
const MESSAGE_STARTS: [&str; 2] = ["answer queries ", "read or write its copy "];
/// The finding that lists such messages after its first colon.
const COPIES_FAILING: &str = Code::CopiesFailing.as_str();
/// What precedes each list of ids in the findings about rows (`damage::Problem::describe`).
const IDS_START: &str = " (ids: ";

/// Whether [`Redaction::apply`] could change this JSON. Most responses need not be parsed.
pub(crate) fn may_have_data(json: &str) -> bool {
    ["\\\"", COPIES_FAILING].iter().chain(&ID_LISTS).chain(&MESSAGE_STARTS).any(|part| json.contains(*part))
}

/// The filter for one token.
pub(crate) struct Redaction<'a> {
    state: &'a Metadata,
    readable: BTreeSet<CollectionId>,
    reads_all: bool,
}

impl<'a> Redaction<'a> {
    /// `may_read` says whether the token may use a name or an alias.
    pub(crate) fn new(state: &'a Metadata, may_read: impl Fn(&str) -> bool) -> Self {
        let rows = state.collections().filter(|row| row.names().any(|name| may_read(name)));
        let readable: BTreeSet<CollectionId> = rows.map(|row| row.id).collect();
        let reads_all = super::collections::in_use(state).all(|row| readable.contains(&row.id));
        Self { state, readable, reads_all }
    }

    pub(crate) fn apply(&self, json: &mut Value) {
        self.visit(json, None);
    }

    /// `inherited` says whether the token may read the parent's collection, if the parent has one.
    fn visit(&self, json: &mut Value, inherited: Option<bool>) {
        if let Value::Array(items) = json {
            items.iter_mut().for_each(|item| self.visit(item, inherited));
        }
        let Value::Object(object) = json else { return };
        let as_finding =
            (object.contains_key("remedy") || object.contains_key("safe")).then_some(self.reads_all);
        let is_readable = self.is_readable(object).or(inherited).or(as_finding);
        if is_readable == Some(false) {
            self.hide(object);
        }
        for (_, value) in object.iter_mut().filter(|(key, _)| !FREE_FORM.contains(&key.as_str())) {
            self.visit(value, is_readable);
        }
    }

    /// Returns `None` if the object names no shard or collection.
    fn is_readable(&self, object: &Map<String, Value>) -> Option<bool> {
        let number = |key: &str| u32::try_from(object.get(key)?.as_u64()?).ok();
        let id_if_has = |key: &str| number("id").filter(|_| object.contains_key(key));
        if let Some(shard) = number("shard").or(id_if_has("in_sync")) {
            return Some(self.is_shard_readable(ShardId(shard)));
        }
        number("collection").or(id_if_has("aliases")).map(|id| self.readable.contains(&CollectionId(id)))
    }

    /// Events outlast a purged collection, whose shards would count as those of `default`.
    fn is_shard_readable(&self, shard: ShardId) -> bool {
        self.state.shard(shard).is_some() && self.readable.contains(&self.state.collection_of(shard))
    }

    fn hide(&self, object: &mut Map<String, Value>) {
        object.retain(|key, _| !ID_LISTS.contains(&key.as_str()));
        let code = object.get("code").and_then(Value::as_str).and_then(Code::parse);
        for key in TEXTS {
            let Some(Value::String(text)) = object.get_mut(key) else { continue };
            match (key, code) {
                ("detail", Some(Code::RowsLost | Code::RowsDamaged | Code::RowsDiffer)) => {
                    *text = self.with_own_ids(text)
                }
                ("detail", Some(Code::CopiesFailing)) => cut(text, &[": "]),
                _ => cut(text, &MESSAGE_STARTS),
            }
        }
    }

    /// Filters a text that has parts like `2 rows of shard 7 on d1 (ids: "a", "b")`.
    fn with_own_ids(&self, mut text: &str) -> String {
        let mut filtered = String::new();
        while let Some((head, rest)) = text.split_once(IDS_START) {
            let shard =
                head.rsplit_once(" of shard ").and_then(|(_, end)| end.split(' ').next()?.parse().ok());
            let is_readable = shard.is_some_and(|shard| self.is_shard_readable(ShardId(shard)));
            let (ids, tail) = rest.split_at(quoted_list_len(rest));
            filtered.extend([head, IDS_START, if is_readable || ids.is_empty() { ids } else { HIDDEN }]);
            text = tail;
        }
        let mut tail = text.to_owned();
        cut(&mut tail, &[]);
        filtered + &tail
    }
}

/// Hides everything from the first quote, or behind the first of `starts`. A truncated message may lack its closing quote.
fn cut(text: &mut String, starts: &[&str]) {
    let ends = starts.iter().filter_map(|start| Some(text.find(*start)? + start.len()));
    let first = ends.chain(text.find('"')).min();
    if let Some(at) = first {
        text.replace_range(at.., HIDDEN);
    }
}

/// Returns the length of the list of quoted strings that `text` begins with, such as `"a", "b\""`.
fn quoted_list_len(text: &str) -> usize {
    let (mut len, mut is_quoted, mut bytes) = (0, false, text.bytes().enumerate());
    while let Some((at, byte)) = bytes.next() {
        match (byte, is_quoted) {
            (b'"', _) => (len, is_quoted) = (at + 1, !is_quoted),
            (b'\\', true) => _ = bytes.next(),
            (_, true) | (b',' | b' ', false) => {}
            (_, false) => break,
        }
    }
    if is_quoted { text.len() } else { len }
}
