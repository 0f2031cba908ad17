//! Reads the sentences that are stored, or that other nodes send without values. It is the only part of health that does.
//!
//! Releases have stored and sent these phrases, so they stay here even when the code that wrote them is reworded.

use ruvector_cluster_protocol::ids::ShardId;

use super::backups::NodeKind;
use super::code::Code;
use super::redaction::{HIDDEN, Redaction};

/// What precedes a message of a database or a program (`Condition::sentence`). It may have any part of a row.
const MESSAGE_STARTS: [&str; 2] = ["answer queries ", "read or write its copy "];
/// What precedes each list of ids in the findings about rows.
const IDS_START: &str = " (ids: ";

impl NodeKind {
    /// Classifies the description of its store with which a data node has registered.
    pub(super) fn of_stored(kind: &str) -> Self {
        match kind {
            "vector-node" => Self::VectorNode,
            _ if kind.starts_with("the sidecar layout ") => Self::Sidecar,
            _ => Self::Other,
        }
    }
}

impl Redaction<'_> {
    /// Whether [`Redaction::filter_sentence`] could change a text in this JSON.
    pub(super) fn may_filter_sentences(json: &str) -> bool {
        ["\\\"", Code::CopiesFailing.as_str()].iter().chain(&MESSAGE_STARTS).any(|part| json.contains(*part))
    }

    /// Hides the data in a sentence. `code` is that of the finding, if the sentence is its description.
    ///
    /// To ensure correctness, a sentence must put each id in double quotes, or behind one of the [`MESSAGE_STARTS`].
    pub(super) fn filter_sentence(&self, code: Option<Code>, text: &str) -> String {
        match code {
            Some(Code::RowsLost | Code::RowsDamaged | Code::RowsDiffer) => self.with_own_ids(text),
            // It lists the messages of databases after its first colon.
            Some(Code::CopiesFailing) => cut(text, &[": "]),
            _ => cut(text, &MESSAGE_STARTS),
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
        filtered + &cut(text, &[])
    }
}

/// Hides everything from the first quote, or behind the first of `starts`. A truncated message may lack its closing quote.
fn cut(text: &str, starts: &[&str]) -> String {
    let ends = starts.iter().filter_map(|start| Some(text.find(*start)? + start.len()));
    match ends.chain(text.find('"')).min() {
        Some(at) => format!("{}{HIDDEN}", &text[..at]),
        None => text.to_owned(),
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
