//! Generates random metadata and filters. Each filter comes with a predicate on typed fields, so the model shares no code with
//! the node's filters.

use std::ops::Range;

use rand::RngExt as _;
use rand::rngs::StdRng;
use serde_json::{Map, Value, json};

use super::pick;

const TENANTS: [&str; 3] = ["a", "b", "ü"];
const YEARS: Range<i32> = 2000..2025;

/// What an update does to a point.
type Effect = Box<dyn Fn(&mut Fields)>;

/// The metadata of a point.
#[derive(Clone)]
pub(super) struct Fields {
    tenant: Option<&'static str>,
    year: Option<i32>,
    tags: Vec<u8>,
    /// An update leaves an object even if it removes the last field.
    is_object: bool,
}

impl Fields {
    pub(super) fn random(rng: &mut StdRng) -> Self {
        Self {
            tenant: rng.random_ratio(3, 4).then(|| pick(rng, &TENANTS)),
            year: rng.random_ratio(3, 4).then(|| rng.random_range(YEARS)),
            tags: (0..rng.random_range(0..3)).map(|_| rng.random_range(0..5)).collect(),
            is_object: false,
        }
    }

    /// Returns the fields of a random update's body, and its effect on a point.
    pub(super) fn random_change(rng: &mut StdRng) -> (Value, Effect) {
        let new = Self::random(rng);
        match new.year.filter(|_| rng.random()) {
            Some(year) => (
                json!({"set": {"published": {"year": year}}, "unset": ["tags"]}),
                Box::new(move |point| (point.year, point.tags) = (Some(year), Vec::new())),
            ),
            None if rng.random() => (
                json!({"unset": ["tenant", "published"]}),
                Box::new(|point| {
                    point.is_object = !point.metadata().is_null();
                    (point.tenant, point.year) = (None, None);
                }),
            ),
            None => (json!({"replace": new.metadata()}), Box::new(move |point| point.clone_from(&new))),
        }
    }

    /// Returns the fields as JSON, or null if there are none.
    pub(super) fn metadata(&self) -> Value {
        let mut fields = Map::new();
        fields.extend(self.tenant.map(|tenant| ("tenant".to_owned(), json!(tenant))));
        fields.extend(self.year.map(|year| ("published".to_owned(), json!({ "year": year }))));
        fields.extend((!self.tags.is_empty()).then(|| ("tags".to_owned(), json!(self.tags))));
        if fields.is_empty() && !self.is_object { Value::Null } else { Value::Object(fields) }
    }
}

/// A filter as a request has it, and its meaning.
pub(super) struct Filter {
    pub(super) json: Value,
    predicate: Box<dyn Fn(&Fields) -> bool>,
}

impl Filter {
    fn new(json: Value, predicate: impl Fn(&Fields) -> bool + 'static) -> Self {
        Self { json, predicate: Box::new(predicate) }
    }

    pub(super) fn none() -> Self {
        Self::new(Value::Null, |_| true)
    }

    /// Returns a filter that matches at most about 3 % of the points.
    pub(super) fn narrow(rng: &mut StdRng) -> Self {
        let (year, other) = (rng.random_range(YEARS), Self::random(rng, 1));
        let json = json!({"published.year": year, "$and": [other.json]});
        Self::new(json, move |point| point.year == Some(year) && other.matches(point))
    }

    /// Returns a filter with at most `depth` levels of `$and`, `$or` and `$not`.
    pub(super) fn random(rng: &mut StdRng, depth: usize) -> Self {
        if depth == 0 || rng.random() {
            return Self::condition(rng);
        }
        let (a, b) = (Self::random(rng, depth - 1), Self::random(rng, depth - 1));
        if rng.random_ratio(1, 3) {
            Self::new(json!({"$not": a.json}), move |point| !a.matches(point))
        } else if rng.random() {
            Self::new(json!({"$and": [a.json, b.json]}), move |point| a.matches(point) && b.matches(point))
        } else {
            Self::new(json!({"$or": [a.json, b.json]}), move |point| a.matches(point) || b.matches(point))
        }
    }

    fn condition(rng: &mut StdRng) -> Self {
        // A missing tenant equals null.
        let tenant = pick(rng, &[None, Some(TENANTS[0]), Some(TENANTS[1]), Some(TENANTS[2])]);
        let (year, tag, exists) = (rng.random_range(YEARS), rng.random_range(0..5_u8), rng.random::<bool>());
        let has_either = move |point: &Fields| point.tags.contains(&tag) || point.tags.contains(&0);
        match rng.random_range(0..11) {
            0 => Self::new(json!({ "tenant": tenant }), move |point| point.tenant == tenant),
            1 => Self::new(json!({"tenant": {"$ne": tenant}}), move |point| point.tenant != tenant),
            2 => Self::new(json!({"tenant": {"$gt": "a"}}), |point| point.tenant > Some("a")),
            3 => Self::new(json!({"published.year": {"$gte": year}}), move |point| point.year >= Some(year)),
            4 => Self::new(json!({"published.year": {"$gt": 2001.5, "$lte": year}}), move |point| {
                point.year.is_some_and(|own| (2002..=year).contains(&own))
            }),
            5 => Self::new(json!({"published": {"$exists": exists}}), move |point| {
                point.year.is_some() == exists
            }),
            6 => {
                Self::new(json!({"tags": {"$lt": tag}}), move |point| point.tags.iter().any(|own| *own < tag))
            }
            7 => Self::new(json!({"tags": {"$in": [tag, 0]}}), has_either),
            8 => Self::new(json!({"tags": {"$all": [tag, 0]}}), move |point| {
                point.tags.contains(&tag) && point.tags.contains(&0)
            }),
            9 => Self::new(json!({"published.year": {"$not": {"$gte": year}}}), move |point| {
                point.year < Some(year)
            }),
            _ => Self::new(json!({"tags": {"$nin": [tag, 0]}}), move |point| !has_either(point)),
        }
    }

    pub(super) fn matches(&self, point: &Fields) -> bool {
        (self.predicate)(point)
    }
}
