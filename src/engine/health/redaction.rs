//! Removes the data of other collections from a response to a token that is limited to some collections.
//!
//! Control nodes store no rows, but their diagnoses quote the ids of rows, and the messages of databases and programs. The
//! cluster's findings say which parts they quote, and [`Redaction::render`] leaves those out.
//!
//! Other diagnoses arrive as finished sentences: events and migrations store them, and control nodes relay them in released
//! types. So [`Redaction::apply`] first filters the whole JSON of every route with the text filter of `sentences.rs`. An object
//! belongs to the collection of the shard that it names, or else to that of its parent. A finding of the whole cluster may be
//! about any collection, and so may the reason why a node is not safe to stop.

use std::collections::BTreeSet;

use ruvector_cluster_protocol::ids::{CollectionId, ShardId};
use serde_json::{Map, Value};

use super::code::Code;
use super::issue::Issue;
use super::message::{Message, QuoteKind, owner_of};
use crate::engine::metadata::Metadata;

pub(super) const HIDDEN: &str = "[hidden from this token]";
/// The fields that hold sentences.
const TEXTS: [&str; 6] = ["detail", "summary", "error", "reason", "advice", "waits_for"];
/// The fields whose keys a user chooses.
const FREE_FORM: [&str; 3] = ["config", "labels", "placement"];
const ID_LISTS: [&str; 3] = ["damaged_ids", "lost_ids", "differing_ids"];
/// The field of a finding between control nodes that has the positions of its quotes, and thus their lengths.
const QUOTES: &str = "quotes";

/// Whether [`Redaction::apply`] could change this JSON. Most responses need not be parsed.
pub(crate) fn may_have_data(json: &str) -> bool {
    ID_LISTS.iter().any(|list| json.contains(list)) || Redaction::may_filter_sentences(json)
}

/// The values from which the findings of a response were rendered.
#[derive(Clone)]
pub(crate) struct Rendered {
    /// The JSON pointer to the list of findings.
    pub(crate) pointer: &'static str,
    pub(crate) issues: Vec<Issue>,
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

    /// Renders the descriptions of the response's findings again, without the quotes that the token may not see.
    pub(crate) fn render(&self, json: &mut Value, rendered: &Rendered) {
        let Some(Value::Array(findings)) = json.pointer_mut(rendered.pointer) else { return };
        for (finding, issue) in findings.iter_mut().zip(&rendered.issues) {
            finding["detail"] = self.detail(issue).unwrap_or_else(|| HIDDEN.to_owned()).into();
        }
    }

    /// Returns `None` if the quotes don't fit the text. They may come from another control node.
    fn detail(&self, issue: &Issue) -> Option<String> {
        let Message { text, quotes } = &issue.detail;
        let mut visible = String::new();
        let mut end = 0;
        for quote in quotes {
            visible += text.get(end..quote.range.start)?;
            let quoted = text.get(quote.range.clone())?;
            let is_readable = quote.owner.map_or(self.reads_all, |id| self.readable.contains(&id));
            match quote.kind {
                _ if is_readable => visible += quoted,
                QuoteKind::Data => visible += HIDDEN,
                QuoteKind::Sentence => visible += &self.filter_sentence(issue.code.known(), quoted),
            }
            end = quote.range.end;
        }
        Some(visible + text.get(end..)?)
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

    pub(super) fn is_shard_readable(&self, shard: ShardId) -> bool {
        owner_of(self.state, shard).is_some_and(|id| self.readable.contains(&id))
    }

    fn hide(&self, object: &mut Map<String, Value>) {
        object.retain(|key, _| !ID_LISTS.contains(&key.as_str()) && key != QUOTES);
        let code = object.get("code").and_then(Value::as_str).and_then(Code::parse);
        for key in TEXTS {
            let Some(Value::String(text)) = object.get_mut(key) else { continue };
            *text = self.filter_sentence(if key == "detail" { code } else { None }, text);
        }
    }
}
