//! Indexes the metadata of a shard's points, so that a filter finds its matches without reading each point's metadata. This is an
//! inverted index: for each pair of a field's path and a value, it lists the points that have that pair. A point is listed by its
//! *slot*, its number in the shard's table.
//!
//! Every field is indexed, and users declare nothing. To bound the memory per point, the index leaves out long strings, long
//! arrays, and points with very many fields. If a filter depends on data that was left out, the index reports the affected
//! points as *undecided*. The caller has to read their metadata.
//!
//! A condition may cover far more of the index than a partition has points. It then looks up the values of each of those points
//! instead, in the path's *column*, so that its cost follows the partition's size. The first such condition builds the column.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, HashMap};
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::ops::{ControlFlow, RangeBounds};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use roaring::{MultiOps, RoaringBitmap};
use ruvector_cluster_data_node::unstable::KeyMap;
use ruvector_cluster_protocol::hashing::Partition;

use super::Slot;
use crate::filter::terms::{self, Term};
use crate::filter::{Condition, Filter};

/// The maximum length of an indexed string, as JSON. That fits titles and URLs, but not the text of a document.
const MAX_TEXT_BYTES: usize = 256;
/// The maximum number of indexed values that a point has at one path.
const MAX_VALUES: usize = 64;
/// The maximum number of paths of an indexed point.
const MAX_PATHS: usize = 256;
/// The approximate memory of a term's entry in a field's tree, and of a slot in a bitmap.
const TERM_BYTES: u64 = 72;
const SLOT_BYTES: u64 = 2;
/// Rough costs, in *steps*. A step visits one value of the index, or merges this many bytes of its bitmap.
const BYTES_PER_STEP: usize = 32;
/// Looking one point up in a column.
const STEPS_PER_LOOKUP: usize = 4;
/// Saving fewer steps is not worth the memory of a column.
const FREE_STEPS: usize = 1_024;

/// The terms of one point, by path. A path that is left out of the index has `None`, and so has a point with too many paths.
pub(super) struct PointTerms(Option<BTreeMap<String, Option<Vec<Term>>>>);

impl PointTerms {
    pub(super) fn of(metadata: &[u8]) -> Self {
        let mut paths: BTreeMap<String, Option<Vec<Term>>> = BTreeMap::new();
        terms::walk(metadata, |path, value| {
            let entry = paths.entry(path.to_owned()).or_insert(Some(Vec::new()));
            let is_long = value.get().starts_with('"') && value.get().len() > MAX_TEXT_BYTES;
            match entry {
                Some(values) if !is_long && values.len() < MAX_VALUES => values.push(Term::of(value)),
                _ => *entry = None,
            }
            if paths.len() > MAX_PATHS { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
        Self((paths.len() <= MAX_PATHS).then_some(paths))
    }
}

/// The inverted index of one shard.
#[derive(Default)]
pub(super) struct Postings {
    fields: BTreeMap<String, Field>,
    /// The points with too many paths.
    omitted: RoaringBitmap,
    /// An estimate of the memory.
    bytes: u64,
    /// The same for the columns, which queries build.
    column_bytes: AtomicU64,
}

/// The index of one path.
#[derive(Default)]
struct Field {
    values: BTreeMap<Term, Slots>,
    /// The points whose values at this path are left out.
    omitted: RoaringBitmap,
    /// The inverse of `values`.
    column: OnceLock<HashMap<Slot, Vec<Term>>>,
}

/// The points that have a term. Most values of an id or a timestamp belong to one point, and a bitmap would be large for that.
enum Slots {
    One(Slot),
    Many(Box<RoaringBitmap>),
}

/// The slot of each id.
type Ids = KeyMap<Slot>;

/// What a filter is evaluated in.
struct Scope<'a> {
    ids: &'a Ids,
    partition: Option<&'a Partition>,
}

/// The result of a condition.
#[derive(Default)]
struct Selection {
    certain: RoaringBitmap,
    /// Includes `certain`.
    possible: RoaringBitmap,
}

impl Postings {
    pub(super) fn bytes(&self) -> u64 {
        self.bytes + self.column_bytes.load(Ordering::Relaxed)
    }

    pub(super) fn insert(&mut self, slot: Slot, PointTerms(paths): PointTerms) {
        let Some(paths) = paths else {
            self.omitted.insert(slot);
            return;
        };
        for (path, values) in paths {
            let field = self.fields.entry(path).or_default();
            if values.is_none() {
                field.omitted.insert(slot);
            }
            for value in values.into_iter().flatten() {
                if let Some(column) = field.column.get_mut() {
                    *self.column_bytes.get_mut() += add_to_column(column, slot, &value);
                }
                self.bytes += SLOT_BYTES;
                match field.values.entry(value) {
                    Entry::Occupied(mut slots) => slots.get_mut().insert(slot),
                    Entry::Vacant(entry) => {
                        self.bytes += term_bytes(entry.key());
                        entry.insert(Slots::One(slot));
                    }
                }
            }
        }
    }

    /// Removes a point, given the terms that it was inserted with, if they are known.
    pub(super) fn remove(&mut self, slot: Slot, terms: Option<PointTerms>) {
        let Some(PointTerms(paths)) = terms else { return self.purge(slot) };
        self.omitted.remove(slot);
        for (path, values) in paths.into_iter().flatten() {
            let Entry::Occupied(mut entry) = self.fields.entry(path) else { continue };
            let field = entry.get_mut();
            field.omitted.remove(slot);
            *self.column_bytes.get_mut() -= field.remove_from_column(slot);
            for value in values.into_iter().flatten() {
                self.bytes = self.bytes.saturating_sub(SLOT_BYTES);
                if field.values.get_mut(&value).is_some_and(|slots| !slots.remains_without(slot)) {
                    self.bytes = self.bytes.saturating_sub(term_bytes(&value));
                    field.values.remove(&value);
                }
            }
            if field.values.is_empty() && field.omitted.is_empty() {
                entry.remove();
            }
        }
    }

    /// Removes a point whose terms are unknown. That visits the whole index.
    fn purge(&mut self, slot: Slot) {
        self.omitted.remove(slot);
        for field in self.fields.values_mut() {
            field.omitted.remove(slot);
            *self.column_bytes.get_mut() -= field.remove_from_column(slot);
            let emptied = field.values.extract_if(.., |_, slots| !slots.remains_without(slot));
            self.bytes = self.bytes.saturating_sub(emptied.map(|(term, _)| term_bytes(&term)).sum());
        }
    }

    /// Evaluates `filter` for the points in `slots`, which are in `partition`. Returns those that match, and the undecided ones.
    pub(super) fn select(
        &self,
        filter: &Filter,
        slots: RoaringBitmap,
        ids: &Ids,
        partition: Option<&Partition>,
    ) -> (RoaringBitmap, RoaringBitmap) {
        let scope = Scope { ids, partition };
        let Selection { certain, possible } = self.evaluate(filter.root(), slots, &scope);
        let undecided = possible - &certain;
        (certain, undecided)
    }

    fn evaluate(&self, condition: &Condition, slots: RoaringBitmap, scope: &Scope<'_>) -> Selection {
        let Scope { ids, partition } = *scope;
        match condition {
            _ if slots.is_empty() => Selection::default(),
            Condition::All(parts) => {
                parts.iter().fold(Selection { certain: slots.clone(), possible: slots }, |all, part| {
                    let Selection { certain, possible } = self.evaluate(part, all.possible, scope);
                    Selection { certain: certain & all.certain, possible }
                })
            }
            Condition::Any(parts) => parts.iter().fold(Selection::default(), |any, part| {
                let Selection { certain, possible } = self.evaluate(part, slots.clone(), scope);
                Selection { certain: certain | any.certain, possible: possible | any.possible }
            }),
            Condition::Not(part) => {
                let Selection { certain, possible } = self.evaluate(part, slots.clone(), scope);
                Selection { certain: &slots - possible, possible: slots - certain }
            }
            Condition::In(path, set) => self.lookup(path, &slots, |field| {
                let (values, holds) = (&field.values, |value: &Term| set.contains(value));
                // Every shard gets the whole set, which may have far more values than the shard.
                if values.len() < set.len() {
                    let lists = values.iter().filter_map(|(value, slots)| set.get(value).and(Some(slots)));
                    self.having(field, lists, holds, &slots, scope)
                } else {
                    self.having(field, set.iter().filter_map(|value| values.get(value)), holds, &slots, scope)
                }
            }),
            Condition::Within(path, (Unbounded, Unbounded)) => self.existing(path, &slots, scope),
            Condition::Within(path, range) => self.lookup(path, &slots, |field| {
                let lists = field.values.range::<Term, _>((range.0.as_ref(), range.1.as_ref()));
                let holds = |value: &Term| RangeBounds::<Term>::contains(range, value);
                self.having(field, lists.map(|(_, slots)| slots), holds, &slots, scope)
            }),
            Condition::Lacks(path) => self.lacking(path, &slots, scope),
            Condition::IdIn(set) => Selection::exactly(set.iter().filter_map(|id| ids.get(id)), &slots),
            Condition::IdWithin(range) => {
                // The rest of the range has only the ids of other partitions.
                let prefix = partition.map_or("", Partition::prefix);
                let start = match &range.0 {
                    Included(id) | Excluded(id) if **id >= *prefix => range.0.clone(),
                    _ => Included(prefix.into()),
                };
                let matching =
                    ids.range((start, range.1.clone())).take_while(|(id, _)| id.starts_with(prefix));
                Selection::exactly(matching.map(|(_, slot)| slot), &slots)
            }
        }
    }

    /// Returns those of `slots` that have a value in `field` which `holds`. `lists` are the points of all such values.
    fn having<'a>(
        &self,
        field: &Field,
        lists: impl Iterator<Item = &'a Slots> + Clone,
        holds: impl Fn(&Term) -> bool,
        slots: &RoaringBitmap,
        scope: &Scope<'_>,
    ) -> RoaringBitmap {
        let budget = FREE_STEPS + slots.len() as usize * STEPS_PER_LOOKUP;
        let spend = |left: usize, list: &Slots| left.checked_sub(list.steps());
        if scope.partition.is_none() || lists.clone().try_fold(budget, spend).is_some() {
            return union(lists) & slots;
        }
        let column = field.column.get_or_init(|| {
            let (mut column, mut bytes) = (HashMap::with_capacity(field.values.len()), 0);
            for (term, list) in &field.values {
                list.iter().for_each(|slot| bytes += add_to_column(&mut column, slot, term));
            }
            self.column_bytes.fetch_add(bytes, Ordering::Relaxed);
            column
        });
        slots.iter().filter(|slot| column.get(slot).is_some_and(|terms| terms.iter().any(&holds))).collect()
    }

    /// Evaluates the condition that `path` has any value.
    fn existing(&self, path: &str, slots: &RoaringBitmap, scope: &Scope<'_>) -> Selection {
        // Whatever the omitted values are, they exist.
        self.lookup(path, slots, |field| {
            self.having(field, field.values.values(), |_| true, slots, scope) | (&field.omitted & slots)
        })
    }

    /// Evaluates [`Condition::Lacks`]. The index doesn't record which element of an array has a field, so a
    /// point is undecided if the path passes through an array.
    fn lacking(&self, path: &str, slots: &RoaringBitmap, scope: &Scope<'_>) -> Selection {
        let arrays = |field: &Field| {
            let lists = field.values.get(&Term::Array).into_iter();
            self.having(field, lists, |value| *value == Term::Array, slots, scope)
        };
        let parents = path.match_indices('.').map(|(dot, _)| &path[..dot]);
        let undecided = parents.map(|parent| self.lookup(parent, slots, arrays).possible).union();
        let certain = slots - self.existing(path, slots, scope).possible - &undecided;
        Selection { possible: undecided | &certain, certain }
    }

    /// Evaluates a condition on one path. `matching` returns those of `slots` for which the path's index proves it.
    fn lookup(
        &self,
        path: &str,
        slots: &RoaringBitmap,
        matching: impl Fn(&Field) -> RoaringBitmap,
    ) -> Selection {
        let field = self.fields.get(path);
        let certain = field.map(matching).unwrap_or_default();
        let omitted = field.map(|field| &field.omitted & slots).unwrap_or_default();
        Selection { possible: omitted | (&self.omitted & slots) | &certain, certain }
    }
}

impl Selection {
    fn exactly<'a>(matching: impl Iterator<Item = &'a Slot>, slots: &RoaringBitmap) -> Self {
        let certain = matching.collect::<RoaringBitmap>() & slots;
        Self { possible: certain.clone(), certain }
    }
}

impl Field {
    /// Returns the freed bytes.
    fn remove_from_column(&mut self, slot: Slot) -> u64 {
        let terms = self.column.get_mut().and_then(|column| column.remove(&slot));
        terms.iter().flatten().map(term_bytes).sum()
    }
}

/// Returns the added bytes.
fn add_to_column(column: &mut HashMap<Slot, Vec<Term>>, slot: Slot, term: &Term) -> u64 {
    // Most points have one value.
    column.entry(slot).or_insert_with(|| Vec::with_capacity(1)).push(term.clone());
    term_bytes(term)
}

impl Slots {
    fn iter(&self) -> impl Iterator<Item = Slot> {
        let (one, many) = match self {
            Self::One(slot) => (Some(*slot), None),
            Self::Many(slots) => (None, Some(slots.iter())),
        };
        one.into_iter().chain(many.into_iter().flatten())
    }

    /// Returns the cost of adding these to a [`union`].
    fn steps(&self) -> usize {
        1 + if let Self::Many(slots) = self { slots.serialized_size() / BYTES_PER_STEP } else { 0 }
    }

    fn insert(&mut self, slot: Slot) {
        match self {
            Self::One(only) if *only == slot => {}
            Self::One(other) => *self = Self::Many(Box::new([*other, slot].into())),
            Self::Many(slots) => slots.extend([slot]),
        }
    }

    /// Removes `slot`, and returns whether any other remains. If none does, the caller must drop this list.
    fn remains_without(&mut self, slot: Slot) -> bool {
        match self {
            Self::One(only) => *only != slot,
            Self::Many(slots) => {
                slots.remove(slot);
                !slots.is_empty()
            }
        }
    }
}

fn term_bytes(term: &Term) -> u64 {
    let heap_bytes = match term {
        Term::Text(text) => text.len(),
        Term::Number(number) => number.heap_bytes(),
        Term::Nested | Term::Array | Term::Null | Term::Bool(_) => 0,
    };
    TERM_BYTES + heap_bytes as u64
}

fn union<'a>(lists: impl Iterator<Item = &'a Slots>) -> RoaringBitmap {
    let (mut singles, mut bitmaps) = (Vec::new(), Vec::new());
    for slots in lists {
        match slots {
            Slots::One(slot) => singles.push(*slot),
            Slots::Many(slots) => bitmaps.push(&**slots),
        }
    }
    singles.sort_unstable();
    bitmaps.union() | RoaringBitmap::from_iter(singles)
}
