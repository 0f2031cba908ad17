//! Plays the sidecar's rows for one index: makes random changes, and judges what the index reports. This module does no I/O.
//!
//! No two keys have the same value at once, since equal rows would make the order of hits arbitrary.

use std::collections::BTreeMap;

use rand::RngExt;
use rand::seq::IteratorRandom as _;
use ruvector_cluster_protocol::ids::{Epoch, Position};

use super::Stop;
use crate::protocol::stamp_of;

const KEY_PREFIX: &str = "check-";
/// Keys may have any characters, which a program must not mangle.
const KEY_SUFFIXES: [&str; 5] = ["", " Ä 🙂", "'\"\\", "/../%", "\n"];
/// Small, since the sidecar too sends small batches to a slow index.
pub(super) const MAX_CHANGES_PER_BATCH: usize = 16;

/// One write of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Version {
    number: u64,
    /// The index of a sample.
    pub(super) value: usize,
}

impl Version {
    pub(super) fn first(value: usize) -> Self {
        Self::nth(1, value)
    }

    pub(super) fn nth(number: u64, value: usize) -> Self {
        Self { number, value }
    }

    pub(super) fn stamp(self) -> String {
        // Some stamps then differ only by trailing zeros, which a program that stores them as numbers would lose.
        stamp_of(Position { epoch: Epoch(1), n: self.number })
    }
}

pub(super) type Rows = BTreeMap<String, Version>;
/// The changes of one `apply`. `None` removes the key.
pub(super) type Batch = BTreeMap<String, Option<Version>>;

pub(super) struct Model {
    prefix: String,
    values: usize,
    rows: Rows,
    /// All writes so far.
    history: Vec<(String, Version)>,
}

impl Model {
    pub(super) fn new(index: usize, values: usize) -> Self {
        Self { prefix: format!("{KEY_PREFIX}{index}-"), values, rows: Rows::new(), history: Vec::new() }
    }

    /// Changes the rows, and returns the changes. Some batches are repeated.
    pub(super) fn random_batches(&mut self, count: usize, rng: &mut impl RngExt) -> Vec<Batch> {
        let mut batches = Vec::new();
        for _ in 0..count {
            let batch: Batch =
                (0..rng.random_range(1..=MAX_CHANGES_PER_BATCH)).map(|_| self.change(rng)).collect();
            batches.extend(std::iter::repeat_n(batch, if rng.random_ratio(1, 4) { 2 } else { 1 }));
        }
        batches
    }

    fn change(&mut self, rng: &mut impl RngExt) -> (String, Option<Version>) {
        let number = rng.random_range(0..self.values);
        let key = format!("{}{number}{}", self.prefix, KEY_SUFFIXES[number % KEY_SUFFIXES.len()]);
        let is_free =
            |value: &usize| self.rows.iter().all(|(other, version)| version.value != *value || *other == key);
        let earlier = self.history.iter().filter(|(other, version)| *other == key && is_free(&version.value));
        let version = match rng.random_range(0..10) {
            0..3 => None,
            // A failover can bring back an older value, with its stamp.
            3 => earlier.map(|(_, version)| *version).choose(rng),
            _ => (0..self.values)
                .filter(is_free)
                .choose(rng)
                .map(|value| Version { number: self.history.len() as u64 + 1, value }),
        };
        match version {
            Some(version) => {
                self.history.push((key.clone(), version));
                self.rows.insert(key.clone(), version)
            }
            None => self.rows.remove(&key),
        };
        (key, version)
    }

    /// Returns the changes that bring an index with the rows `held` up to date.
    pub(super) fn differences(&self, held: &Rows) -> Batch {
        let keys = self.rows.keys().chain(held.keys()).filter(|key| self.rows.get(*key) != held.get(*key));
        keys.map(|key| (key.clone(), self.rows.get(key).copied())).collect()
    }

    /// Returns the rows that a newly opened index claims to have.
    pub(super) fn rows_of(&self, listed: &BTreeMap<String, String>) -> Result<Rows, Stop> {
        let row = |(key, stamp): (&String, &String)| {
            self.check_own(key, "`stamps` lists")?;
            let sent = self.history.iter().find(|(other, version)| other == key && version.stamp() == *stamp);
            sent.cloned().ok_or_else(|| {
                Stop::Broken(
                    "stamps",
                    format!(
                        "`stamps` lists the key {key:?} with the stamp {stamp:?}, which was never sent for it"
                    ),
                )
            })
        };
        listed.iter().map(row).collect()
    }

    /// Checks the stamps of an index that should have the rows `held`.
    pub(super) fn check_stamps(&self, listed: &BTreeMap<String, String>, held: &Rows) -> Result<(), Stop> {
        self.check_keys(listed.keys().map(String::as_str), held, "`stamps` lists", "deletes")?;
        let wrong = held
            .keys()
            .chain(listed.keys())
            .find(|key| held.get(*key).map(|version| version.stamp()).as_ref() != listed.get(*key));
        let Some(key) = wrong else { return Ok(()) };
        let why = match (held.get(key), listed.get(key)) {
            (Some(version), Some(stamp)) => format!(
                "`stamps` lists the key {key:?} with the stamp {stamp:?}, but its last `put` had {:?}",
                version.stamp()
            ),
            (Some(_), None) => format!("`stamps` lacks the key {key:?}, which `apply` has accepted"),
            (None, _) => format!("`stamps` lists the key {key:?}, which was never sent"),
        };
        Err(Stop::Broken("stamps", why))
    }

    /// Checks that none of `texts` is a key of another index, or a key that this one should lack, which breaks `rule`.
    pub(super) fn check_keys<'a>(
        &self,
        texts: impl IntoIterator<Item = &'a str> + Clone,
        held: &Rows,
        source: &str,
        rule: &'static str,
    ) -> Result<(), Stop> {
        texts.clone().into_iter().try_for_each(|text| self.check_own(text, source))?;
        let is_absent =
            |text: &&str| !held.contains_key(*text) && self.history.iter().any(|(key, _)| key == text);
        let why = if rule == "deletes" {
            "was removed or rejected"
        } else {
            "`stamps` does not list; an index that persists rows must list them"
        };
        match texts.into_iter().find(is_absent) {
            Some(key) => Err(Stop::Broken(rule, format!("{source} the key {key:?}, which {why}"))),
            None => Ok(()),
        }
    }

    fn check_own(&self, text: &str, source: &str) -> Result<(), Stop> {
        let index = text.strip_prefix(KEY_PREFIX).and_then(|rest| rest.split_once('-')?.0.parse::<u8>().ok());
        if index.is_some() && !text.starts_with(&self.prefix) {
            let why = format!(
                "{source} the key {text:?}, which belongs to another index: each connection needs its own state, and its files below its `dir`"
            );
            return Err(Stop::Broken("isolation", why));
        }
        Ok(())
    }
}
