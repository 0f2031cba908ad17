//! Reads the sentences that are stored, or that other nodes send without values. It is the only part of health that does.
//!
//! Releases have stored and sent these phrases, so they stay here even when the code that wrote them is reworded.

use ruvector_cluster_protocol::ids::ShardId;
use ruvector_cluster_protocol::wire::operator::Finding;

use super::Remedy;
use super::backups::NodeKind;
use super::code::Code;
use super::indexes::FailingIndex;
use super::redaction::{HIDDEN, Redaction};

/// What precedes a message of a database or a program (`Condition::sentence`). It may have any part of a row.
const MESSAGE_STARTS: [&str; 2] = ["answer queries ", "read or write its copy "];
/// What precedes each list of ids in the findings about rows.
const IDS_START: &str = " (ids: ";
/// Follows the key in a sidecar's description of a row that its program fails on.
const AFTER_KEY: &str = "\" can't be indexed";
/// What a sidecar of version 0.1.12 adds to that, even if other copies have indexed the row.
const RELEASED_ADVICE: &str = ", so delete or replace it";

impl Remedy {
    /// Recognizes those commands of a control node up to 0.1.16 by which health decides something.
    pub(super) fn of_older(finding: &Finding) -> Self {
        let shard = finding.remedy.split(' ').find_map(|word| word.parse().ok());
        let known = [Self::WaitUntilHealthy, Self::RaiseWatermark, Self::Drain(finding.nodes.clone())];
        let mut known = known.into_iter().chain(shard.map(|shard| Self::VerifyShard(ShardId(shard))));
        let same = known.find(|remedy| remedy.command() == finding.remedy);
        same.unwrap_or_else(|| Self::Verbatim(finding.remedy.clone()))
    }
}

impl<'a> FailingIndex<'a> {
    /// Returns the start of the error up to the end of the row's key. A sidecar up to 0.1.16 reports the row in no other way.
    pub(super) fn row_in_error(self) -> Option<&'a str> {
        self.error.split_once(AFTER_KEY).map(|(row, _)| row)
    }

    /// Removes an older sidecar's advice from its error.
    pub(super) fn without_advice(error: &str) -> String {
        error.replace(RELEASED_ADVICE, "")
    }
}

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
