//! Holds changed keys in the order of their first change, each once.

use std::collections::{BTreeMap, VecDeque};

use ruvector_cluster_data_node::replica::Key;

/// What a key's last change was. It only serves to estimate the time for the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Put,
    Removal,
}

#[derive(Debug, Default)]
pub(super) struct Queue {
    order: VecDeque<Key>,
    kinds: BTreeMap<Key, Kind>,
    removals: usize,
}

impl Queue {
    pub(super) fn push(&mut self, key: Key, kind: Kind) {
        match self.kinds.insert(key.clone(), kind) {
            Some(earlier) => self.removals -= usize::from(earlier == Kind::Removal),
            None => self.order.push_back(key),
        }
        self.removals += usize::from(kind == Kind::Removal);
    }

    pub(super) fn pop(&mut self) -> Option<(Key, Kind)> {
        let (key, kind) = self.kinds.remove_entry(&self.order.pop_front()?)?;
        self.removals -= usize::from(kind == Kind::Removal);
        Some((key, kind))
    }

    pub(super) fn len(&self) -> usize {
        self.order.len()
    }

    pub(super) fn removals(&self) -> usize {
        self.removals
    }
}

impl FromIterator<(Key, Kind)> for Queue {
    fn from_iter<I: IntoIterator<Item = (Key, Kind)>>(changes: I) -> Self {
        let mut queue = Self::default();
        changes.into_iter().for_each(|(key, kind)| queue.push(key, kind));
        queue
    }
}
