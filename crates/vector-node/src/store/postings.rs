//! Indexes the metadata of a shard's points, so that a filter finds its matches without reading each point's metadata. This is an
//! inverted index: for each pair of a field's path and a value, it lists the points that have that pair. A point is listed by its
//! *slot*, its number in the shard's table.
//!
//! Every field is indexed, and users declare nothing. To bound the memory per point, the index leaves out long strings, long
//! arrays, and points with very many fields. If a filter depends on data that was left out, the index reports the affected
//! points as *undecided*. The caller has to read their metadata.
//!
//! The points of a small partition are also undecided if a condition covers far more of the shard's values than they number.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Bound::{self, Excluded, Included, Unbounded};
use std::ops::ControlFlow;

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
/// A rough estimate of how many values of the index can be visited in the time that it takes to read and check one point.
const VALUES_PER_READ: usize = 128;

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
}

/// The index of one path.
#[derive(Default)]
struct Field {
    values: BTreeMap<Term, Slots>,
    /// The points whose values at this path are left out.
    omitted: RoaringBitmap,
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
    /// The most values of a path that a condition visits.
    max_values: usize,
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
        self.bytes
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
        let max_values = partition.map_or(usize::MAX, |_| slots.len() as usize * VALUES_PER_READ);
        let scope = Scope { ids, partition, max_values };
        let Selection { certain, possible } = self.evaluate(filter.root(), slots, &scope);
        let undecided = possible - &certain;
        (certain, undecided)
    }

    fn evaluate(&self, condition: &Condition, slots: RoaringBitmap, scope: &Scope<'_>) -> Selection {
        let Scope { ids, partition, max_values } = *scope;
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
            Condition::In(path, set) => self.lookup(path, &slots, |Field { values, .. }| {
                // Every shard gets the whole set, which may have far more values than the shard.
                match values.len() < set.len() {
                    true => union(values.iter().filter_map(|(value, slots)| set.get(value).and(Some(slots)))),
                    false => union(set.iter().filter_map(|value| values.get(value))),
                }
            }),
            Condition::Within(path, (first, last))
                if self.exceeds(path, (first.as_ref(), last.as_ref()), max_values) =>
            {
                Selection::undecided(slots)
            }
            Condition::Within(path, (first, last)) => self.lookup(path, &slots, |field| {
                let listed = union(
                    field.values.range::<Term, _>((first.as_ref(), last.as_ref())).map(|(_, slots)| slots),
                );
                // Whatever the omitted values are, they exist.
                if matches!((first, last), (Unbounded, Unbounded)) { listed | &field.omitted } else { listed }
            }),
            Condition::Lacks(path) if self.exceeds(path, (Unbounded, Unbounded), max_values) => {
                Selection::undecided(slots)
            }
            Condition::Lacks(path) => self.lacking(path, &slots),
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

    /// Whether a path has more than `max_values` values in `range`.
    fn exceeds(&self, path: &str, range: (Bound<&Term>, Bound<&Term>), max_values: usize) -> bool {
        let large = self.fields.get(path).filter(|field| field.values.len() > max_values);
        large.is_some_and(|field| field.values.range::<Term, _>(range).nth(max_values).is_some())
    }

    /// Evaluates [`Condition::Lacks`]. The index doesn't record which element of an array has a field, so a
    /// point is undecided if the path passes through an array.
    fn lacking(&self, path: &str, slots: &RoaringBitmap) -> Selection {
        let arrays = |field: &Field| union(field.values.get(&Term::Array).into_iter());
        let parents = path.match_indices('.').map(|(dot, _)| &path[..dot]);
        let undecided = parents.map(|parent| self.lookup(parent, slots, arrays).possible).union();
        let existing = self.lookup(path, slots, |field| union(field.values.values()) | &field.omitted);
        let certain = slots - existing.possible - &undecided;
        Selection { possible: undecided | &certain, certain }
    }

    /// Evaluates a condition on one path. `matching` returns the points for which the path's index proves it.
    fn lookup(
        &self,
        path: &str,
        slots: &RoaringBitmap,
        matching: impl Fn(&Field) -> RoaringBitmap,
    ) -> Selection {
        let field = self.fields.get(path);
        let certain = field.map(matching).unwrap_or_default() & slots;
        let omitted = field.map(|field| &field.omitted).into_iter().union() | &self.omitted;
        Selection { possible: (omitted & slots) | &certain, certain }
    }
}

impl Selection {
    fn undecided(possible: RoaringBitmap) -> Self {
        Self { certain: RoaringBitmap::new(), possible }
    }

    fn exactly<'a>(matching: impl Iterator<Item = &'a Slot>, slots: &RoaringBitmap) -> Self {
        let certain = matching.collect::<RoaringBitmap>() & slots;
        Self { possible: certain.clone(), certain }
    }
}

impl Slots {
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
    TERM_BYTES + if let Term::Text(text) = term { text.len() as u64 } else { 0 }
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
