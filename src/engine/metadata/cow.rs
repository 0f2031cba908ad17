//! An ordered map that is cheap to clone: a copy-on-write B-tree.
//!
//! The replicated state is built from these maps, so that many readers can hold a clone of the state while commands modify
//! another clone. Cloning copies one pointer. A later write copies the path from the root to one leaf. In a map of a million
//! entries, that path has three or four tree nodes, each with up to [`FANOUT`] entries. Iteration is in key order, so it is the
//! same on each control node.
//!
//! Invariants: all leaves are at the same depth. Entries are sorted. An inner node's key for a child is at most the child's
//! lowest key. Only the root may be empty.

use std::sync::Arc;

/// Maximum number of entries per node. It is small because a write copies this many entries per level.
const FANOUT: usize = 32;

/// Maximum number of entries in a leaf whose values are single bytes. Copying it is mostly an allocation.
const BYTE_FANOUT: usize = 256;

/// An ordered map whose clones share their nodes.
#[derive(Debug)]
pub(super) struct CowMap<K, V> {
    root: Arc<Node<K, V>>,
    len: usize,
}

#[derive(Debug)]
enum Node<K, V> {
    Leaf(Vec<(K, V)>),
    Inner(Vec<(K, Arc<Node<K, V>>)>),
}

/// A node that was split off to the right, and its lowest key.
type Split<K, V> = Option<(K, Arc<Node<K, V>>)>;

impl<K, V> Clone for CowMap<K, V> {
    fn clone(&self) -> Self {
        Self { root: Arc::clone(&self.root), len: self.len }
    }
}

/// Only a write clones a node, so a leaf gets capacity for a few inserts. Otherwise the first would copy it again.
impl<K: Clone, V: Clone> Clone for Node<K, V> {
    fn clone(&self) -> Self {
        match self {
            Self::Leaf(entries) if entries.len() < FANOUT => {
                let mut copy = Vec::with_capacity(entries.len() + 4);
                copy.extend_from_slice(entries);
                Self::Leaf(copy)
            }
            Self::Leaf(entries) => Self::Leaf(entries.clone()),
            Self::Inner(children) => Self::Inner(children.clone()),
        }
    }
}

impl<K, V> Default for CowMap<K, V> {
    fn default() -> Self {
        Self { root: Arc::new(Node::Leaf(Vec::new())), len: 0 }
    }
}

impl<K, V> Node<K, V> {
    fn len(&self) -> usize {
        match self {
            Self::Leaf(entries) => entries.len(),
            Self::Inner(children) => children.len(),
        }
    }
}

/// Returns the index of the child whose range covers `key`.
fn child_of<K: Ord, V>(children: &[(K, Arc<Node<K, V>>)], key: &K) -> usize {
    children.partition_point(|(lowest, _)| lowest <= key).saturating_sub(1)
}

/// Whether `key` is above all keys of `entries`. Most inserts append, since many maps are keyed by revision.
fn is_above<K: Ord, T>(entries: &[(K, T)], key: &K) -> bool {
    entries.last().is_some_and(|(last, _)| last < key)
}

/// Splits `entries` if there are too many. After an append only the new entry is split off, so ascending inserts fill the nodes.
fn split_off<K: Clone, T>(entries: &mut Vec<(K, T)>, inserted_at: usize) -> Option<(K, Vec<(K, T)>)> {
    let fanout = if size_of::<T>() == 1 { BYTE_FANOUT } else { FANOUT };
    if entries.len() <= fanout {
        return None;
    }
    let at = if inserted_at + 1 == entries.len() { entries.len() - 1 } else { entries.len() / 2 };
    let right = entries.split_off(at);
    right.first().map(|(lowest, _)| lowest.clone()).map(|lowest| (lowest, right))
}

impl<K: Ord + Clone, V: Clone> Node<K, V> {
    fn insert(this: &mut Arc<Self>, key: K, value: V) -> (Option<V>, Split<K, V>) {
        match Arc::make_mut(this) {
            Self::Leaf(entries) => {
                let search = || entries.binary_search_by(|(k, _)| k.cmp(&key));
                match if is_above(entries, &key) { Err(entries.len()) } else { search() } {
                    Ok(at) => (Some(std::mem::replace(&mut entries[at].1, value)), None),
                    Err(at) => {
                        entries.insert(at, (key, value));
                        let split = split_off(entries, at);
                        (None, split.map(|(lowest, right)| (lowest, Arc::new(Self::Leaf(right)))))
                    }
                }
            }
            Self::Inner(children) => {
                let at = if is_above(children, &key) { children.len() - 1 } else { child_of(children, &key) };
                if key < children[at].0 {
                    children[at].0 = key.clone();
                }
                let (replaced, split) = Self::insert(&mut children[at].1, key, value);
                let Some(right) = split else { return (replaced, None) };
                children.insert(at + 1, right);
                let split = split_off(children, at + 1);
                (replaced, split.map(|(lowest, right)| (lowest, Arc::new(Self::Inner(right)))))
            }
        }
    }

    /// Removes `key`, which must be present.
    fn remove(this: &mut Arc<Self>, key: &K) -> Option<V> {
        match Arc::make_mut(this) {
            Self::Leaf(entries) => {
                let at = entries.binary_search_by(|(k, _)| k.cmp(key)).ok()?;
                Some(entries.remove(at).1)
            }
            Self::Inner(children) => {
                let at = child_of(children, key);
                let removed = Self::remove(&mut children[at].1, key);
                if children[at].1.len() == 0 {
                    children.remove(at);
                } else if children[at].1.len() < FANOUT / 4 {
                    Self::merge(children, at);
                }
                removed
            }
        }
    }

    /// Removes the lowest entry. It merges no nodes, since later calls empty the small ones.
    fn pop_first(this: &mut Arc<Self>) -> Option<(K, V)> {
        match Arc::make_mut(this) {
            Self::Leaf(entries) => (!entries.is_empty()).then(|| entries.remove(0)),
            Self::Inner(children) => {
                let first = Self::pop_first(&mut children.first_mut()?.1);
                if children[0].1.len() == 0 {
                    children.remove(0);
                }
                first
            }
        }
    }

    /// Merges a small child with a neighbour if both fit into three quarters of a node.
    fn merge(children: &mut Vec<(K, Arc<Self>)>, at: usize) {
        let left = if at + 1 < children.len() { at } else { at.saturating_sub(1) };
        let right = left + 1;
        if right >= children.len() || children[left].1.len() + children[right].1.len() > FANOUT * 3 / 4 {
            return;
        }
        let (_, right) = children.remove(right);
        match (Arc::make_mut(&mut children[left].1), Arc::unwrap_or_clone(right)) {
            (Self::Leaf(entries), Self::Leaf(more)) => entries.extend(more),
            (Self::Inner(entries), Self::Inner(more)) => entries.extend(more),
            (Self::Leaf(_), Self::Inner(_)) | (Self::Inner(_), Self::Leaf(_)) => {
                unreachable!("siblings have the same depth")
            }
        }
    }
}

impl<K: Ord + Clone, V: Clone> CowMap<K, V> {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn get(&self, key: &K) -> Option<&V> {
        let mut node = &*self.root;
        loop {
            match node {
                Node::Inner(children) => node = &children[child_of(children, key)].1,
                Node::Leaf(entries) => {
                    let at = entries.binary_search_by(|(k, _)| k.cmp(key)).ok()?;
                    return Some(&entries[at].1);
                }
            }
        }
    }

    /// Returns the values of those `keys` that are present. The searches advance in lockstep, so their cache misses
    /// overlap.
    pub(super) fn get_many<'a>(&'a self, keys: &[K]) -> impl Iterator<Item = &'a V> {
        let mut nodes: Vec<&Node<K, V>> = vec![&*self.root; keys.len()];
        let mut ranges: Vec<&[(K, V)]> = Vec::with_capacity(keys.len());
        // All searches reach their leaves in the same pass.
        while ranges.len() < keys.len() {
            for (node, key) in nodes.iter_mut().zip(keys) {
                match *node {
                    Node::Inner(children) => *node = &*children[child_of(children, key)].1,
                    Node::Leaf(entries) => ranges.push(entries),
                }
            }
        }
        while ranges.iter().any(|range| range.len() > 1) {
            for (range, key) in ranges.iter_mut().zip(keys) {
                let (entries, half) = (*range, range.len() / 2);
                let start = std::hint::select_unpredictable(entries[half].0 <= *key, half, 0);
                *range = &entries[start..][..entries.len() - half];
            }
        }
        let found =
            ranges.into_iter().zip(keys).filter_map(|(range, key)| range.first().filter(|(k, _)| k == key));
        found.map(|(_, value)| value)
    }

    pub(super) fn contains(&self, key: &K) -> bool {
        self.get(key).is_some()
    }

    /// Copies the shared path to `key` even if it is absent. Checking first would double the cost of a hit.
    pub(super) fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        let mut node = &mut self.root;
        loop {
            match Arc::make_mut(node) {
                Node::Inner(children) => {
                    let at = child_of(children, key);
                    node = &mut children[at].1;
                }
                Node::Leaf(entries) => {
                    let at = entries.binary_search_by(|(k, _)| k.cmp(key)).ok()?;
                    return Some(&mut entries[at].1);
                }
            }
        }
    }

    /// Sets the value of `key`, and returns the previous value.
    pub(super) fn insert(&mut self, key: K, value: V) -> Option<V> {
        let (replaced, split) = Node::insert(&mut self.root, key, value);
        if let Some(right) = split {
            let left = std::mem::replace(&mut self.root, Arc::new(Node::Leaf(Vec::new())));
            let lowest = match &*left {
                Node::Leaf(entries) => entries.first().map(|(key, _)| key.clone()),
                Node::Inner(children) => children.first().map(|(key, _)| key.clone()),
            };
            let lowest = lowest.unwrap_or_else(|| right.0.clone());
            self.root = Arc::new(Node::Inner(vec![(lowest, left), right]));
        }
        if replaced.is_none() {
            self.len += 1;
        }
        replaced
    }

    pub(super) fn remove(&mut self, key: &K) -> Option<V> {
        if !self.contains(key) {
            return None;
        }
        let removed = Node::remove(&mut self.root, key);
        self.count_removal();
        removed
    }

    /// Removes the entry with the lowest key, without comparing any keys.
    pub(super) fn pop_first(&mut self) -> Option<(K, V)> {
        let first = Node::pop_first(&mut self.root)?;
        self.count_removal();
        Some(first)
    }

    /// Updates the length, and removes the levels that have become unnecessary.
    fn count_removal(&mut self) {
        self.len -= 1;
        loop {
            self.root = match &*self.root {
                Node::Inner(children) if children.len() == 1 => Arc::clone(&children[0].1),
                Node::Inner(children) if children.is_empty() => Arc::new(Node::Leaf(Vec::new())),
                Node::Inner(_) | Node::Leaf(_) => return,
            };
        }
    }

    /// Returns the value of the highest key.
    pub(super) fn last_value(&self) -> Option<&V> {
        let mut node = &*self.root;
        loop {
            match node {
                Node::Inner(children) => node = &children.last()?.1,
                Node::Leaf(entries) => return entries.last().map(|(_, value)| value),
            }
        }
    }

    /// Returns the entry with the lowest key.
    pub(super) fn first(&self) -> Option<(&K, &V)> {
        let mut node = &*self.root;
        loop {
            match node {
                Node::Inner(children) => node = &children.first()?.1,
                Node::Leaf(entries) => return entries.first().map(|(key, value)| (key, value)),
            }
        }
    }

    /// Iterates over all entries in key order.
    pub(super) fn iter(&self) -> Iter<'_, K, V> {
        Iter { stack: vec![(&*self.root, 0)] }
    }

    /// Iterates in key order, starting at `key`.
    pub(super) fn from(&self, key: &K) -> Iter<'_, K, V> {
        let mut stack = Vec::new();
        let mut node = &*self.root;
        loop {
            match node {
                Node::Inner(children) => {
                    let at = child_of(children, key);
                    stack.push((node, at + 1));
                    node = &children[at].1;
                }
                Node::Leaf(entries) => {
                    stack.push((node, entries.partition_point(|(k, _)| k < key)));
                    return Iter { stack };
                }
            }
        }
    }
}

impl<K: Clone, V: Clone> CowMap<K, V> {
    /// Iterates over a snapshot of the entries in key order. Later changes to the map are not visible.
    pub(super) fn owned(&self) -> OwnedIter<K, V> {
        OwnedIter { stack: vec![(Arc::clone(&self.root), 0)] }
    }
}

/// An iterator that owns a snapshot of a [`CowMap`].
pub(super) struct OwnedIter<K, V> {
    /// The path from the root: each node with the index of its next entry.
    stack: Vec<(Arc<Node<K, V>>, usize)>,
}

impl<K: Clone, V: Clone> Iterator for OwnedIter<K, V> {
    type Item = (K, V);

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let (node, next) = self.stack.last_mut()?;
            let at = *next;
            *next += 1;
            let child = match &**node {
                Node::Leaf(entries) => match entries.get(at) {
                    Some((key, value)) => return Some((key.clone(), value.clone())),
                    None => None,
                },
                Node::Inner(children) => children.get(at).map(|(_, child)| Arc::clone(child)),
            };
            match child {
                Some(child) => self.stack.push((child, 0)),
                None => drop(self.stack.pop()),
            }
        }
    }
}

/// An iterator over a [`CowMap`] in key order.
pub(super) struct Iter<'a, K, V> {
    /// The path from the root: each node with the index of its next entry.
    stack: Vec<(&'a Node<K, V>, usize)>,
}

impl<'a, K, V> Iterator for Iter<'a, K, V> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let (node, next) = self.stack.last_mut()?;
            let at = *next;
            *next += 1;
            match node {
                Node::Leaf(entries) => match entries.get(at) {
                    Some((key, value)) => return Some((key, value)),
                    None => self.stack.pop(),
                },
                Node::Inner(children) => match children.get(at) {
                    Some((_, child)) => {
                        self.stack.push((child, 0));
                        None
                    }
                    None => self.stack.pop(),
                },
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn entries(map: &CowMap<u16, u32>) -> Vec<(u16, u32)> {
        map.iter().map(|(k, v)| (*k, *v)).collect()
    }

    proptest! {
        #[test]
        fn matches_btree_map_and_isolates_clones(
            steps in prop::collection::vec((any::<bool>(), 0_u16..600, any::<u32>()), 1..3_000),
            from in 0_u16..600,
        ) {
            let mut map = CowMap::default();
            let mut model = BTreeMap::new();
            let mut earlier: Option<(CowMap<u16, u32>, BTreeMap<u16, u32>)> = None;
            for (at, (insert, key, value)) in steps.into_iter().enumerate() {
                if insert {
                    prop_assert_eq!(map.insert(key, value), model.insert(key, value));
                } else if value % 4 == 0 {
                    prop_assert_eq!(map.pop_first(), model.pop_first());
                } else {
                    prop_assert_eq!(map.remove(&key), model.remove(&key));
                }
                if let Some(found) = map.get_mut(&(key / 2)) {
                    *found = value;
                    model.insert(key / 2, value);
                }
                prop_assert_eq!(map.len(), model.len());
                if at % 500 == 250 {
                    earlier = Some((map.clone(), model.clone()));
                }
            }
            let keys: Vec<u16> = (from..600).chain(0..from).collect();
            prop_assert!(map.get_many(&keys).eq(keys.iter().filter_map(|key| model.get(key))));
            prop_assert!(map.owned().eq(map.iter().map(|(k, v)| (*k, *v))));
            prop_assert_eq!(entries(&map), model.iter().map(|(k, v)| (*k, *v)).collect::<Vec<_>>());
            let tail: Vec<_> = map.from(&from).map(|(k, v)| (*k, *v)).collect();
            prop_assert_eq!(tail, model.range(from..).map(|(k, v)| (*k, *v)).collect::<Vec<_>>());
            if let Some((map, model)) = earlier {
                prop_assert_eq!(entries(&map), model.into_iter().collect::<Vec<_>>());
            }
        }
    }

    #[test]
    fn ascending_inserts_then_removing_all_leaves_empty_map() {
        let mut map = CowMap::default();
        for key in 0..10_000_u16 {
            map.insert(key, u32::from(key));
        }
        assert_eq!(map.first(), Some((&0, &0)));
        assert_eq!(map.from(&9_998).count(), 2);
        for key in 0..10_000_u16 {
            assert_eq!(map.remove(&key), Some(u32::from(key)));
        }
        assert_eq!(map.len(), 0);
        assert_eq!(map.iter().count(), 0);
    }
}
