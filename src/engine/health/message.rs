//! The description of a problem, with the parts that a limited token may not see.
//!
//! To ensure correctness, any text that may have part of a row must enter a message through [`Message::data`] or
//! [`Message::sentence`]. Those are ids and keys, and what a database or a program has said. Every token sees the rest.

use std::ops::{Add, AddAssign, Range};

use ruvector_cluster_protocol::ids::{CollectionId, ShardId};
use serde::{Deserialize, Serialize};

use crate::engine::metadata::Metadata;
use crate::engine::text::MAX_NAMED;

/// A text, and what it quotes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Message {
    pub(super) text: String,
    /// Sorted, and without overlaps.
    pub(super) quotes: Vec<Quote>,
}

/// A part of a message that may have a collection's data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Quote {
    /// Its bytes in the text.
    pub(super) range: Range<usize>,
    /// `None` if the data may be any collection's.
    pub(super) owner: Option<CollectionId>,
    pub(super) kind: QuoteKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum QuoteKind {
    /// Ids, or the words of a database or a program. They are hidden as a whole.
    Data,
    /// A finished sentence of this project, such as a stored one. Only the text filter can find the data in it.
    Sentence,
}

impl Message {
    pub(super) fn data(owner: Option<CollectionId>, text: impl Into<String>) -> Self {
        Self::quote(QuoteKind::Data, owner, text.into())
    }

    /// A sentence about one shard may quote a node's error about another, so it has no owner.
    pub(super) fn sentence(text: impl Into<String>) -> Self {
        Self::quote(QuoteKind::Sentence, None, text.into())
    }

    fn quote(kind: QuoteKind, owner: Option<CollectionId>, text: String) -> Self {
        if text.is_empty() {
            return Self::default();
        }
        Self { quotes: vec![Quote { range: 0..text.len(), owner, kind }], text }
    }

    /// Like [`crate::engine::text::some`], but keeps the quotes.
    pub(super) fn some(all: impl IntoIterator<Item = Self>) -> Self {
        let mut all = all.into_iter().fuse();
        let named = all.by_ref().take(MAX_NAMED).reduce(|list, item| list + ", " + item).unwrap_or_default();
        match all.count() {
            0 => named,
            more => named + format!(" and {more} more"),
        }
    }
}

/// Returns the collection of a shard. Reports outlast a purged collection, whose shards would count as those of `default`.
pub(super) fn owner_of(state: &Metadata, shard: ShardId) -> Option<CollectionId> {
    state.shard(shard)?;
    Some(state.collection_of(shard))
}

impl From<String> for Message {
    fn from(text: String) -> Self {
        Self { text, quotes: Vec::new() }
    }
}

impl From<&str> for Message {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}

impl<T: Into<Message>> AddAssign<T> for Message {
    fn add_assign(&mut self, other: T) {
        let other: Self = other.into();
        let offset = self.text.len();
        for quote in other.quotes {
            self.quotes.push(Quote { range: offset + quote.range.start..offset + quote.range.end, ..quote });
        }
        self.text.push_str(&other.text);
    }
}

impl<T: Into<Message>> Add<T> for Message {
    type Output = Self;

    fn add(mut self, other: T) -> Self {
        self += other;
        self
    }
}

/// Only tests read a message as text. Elsewhere, formatting it into another message would lose its quotes.
#[cfg(test)]
impl std::ops::Deref for Message {
    type Target = str;

    fn deref(&self) -> &str {
        &self.text
    }
}
