//! Compares a shard with a brute-force model, under random writes, deletes, flushes, indexing and restarts.

use std::collections::BTreeMap;

use proptest::prelude::*;
use ruvector_cluster_effort::quick_or_full;
use serde_json::value::RawValue;

use super::*;
use crate::query::Search;

const KEYS: u64 = 40;

#[derive(Clone, Debug)]
enum Step {
    /// Few vectors exist, so that ties and unchanged vectors are common.
    Put {
        key: u64,
        vector: u64,
        metadata: String,
    },
    Delete(u64),
    Flush,
    Index,
    Crash,
    Restart {
        has_index: bool,
        quantization: Quantization,
    },
    Check {
        filter: Option<String>,
        query: u64,
        k: usize,
    },
}

fn scalar() -> impl Strategy<Value = String> {
    let long = format!("\"{}\"", "b".repeat(300));
    let values = ["null", "true", "-1", "1", "1.0", "2.5", r#""""#, r#""a""#, r#""c""#, &long];
    proptest::sample::select(values.map(str::to_owned).to_vec())
}

/// Includes what the inverted index leaves out: long strings, long arrays, and too many paths.
fn metadata() -> impl Strategy<Value = String> {
    let wide: String = (0..300).map(|n| format!(r#""w{n}":1,"#)).collect();
    prop_oneof![
        1 => Just(String::new()),
        6 => (scalar(), scalar()).prop_map(|(a, b)| format!(r#"{{"a":{a},"b":{{"c":{b}}}}}"#)),
        4 => (scalar(), scalar()).prop_map(|(a, b)| format!(r#"{{"a":[{a},{b},{a}],"b":[{{"c":{b}}}]}}"#)),
        1 => scalar().prop_map(|a| format!(r#"{{"a":[{}{a}]}}"#, "7,".repeat(70))),
        3 => proptest::sample::select(vec!["[]", "[1]", "1", "{}", r#"[{"c":1},{}]"#, r#"[{}],"b.c":1"#])
            .prop_map(|b| format!(r#"{{"b":{b}}}"#)),
        1 => Just(format!(r#"{{"b":[{}{{}}]}}"#, r#"{"c":1},"#.repeat(70))),
        1 => scalar().prop_map(move |a| format!(r#"{{{wide}"a":{a}}}"#)),
    ]
}

fn filter() -> impl Strategy<Value = String> {
    let select = proptest::sample::select;
    let operator = prop_oneof![
        (select(vec!["$eq", "$ne"]), scalar()).prop_map(|(name, a)| format!(r#""{name}":{a}"#)),
        (select(vec!["$in", "$nin"]), scalar(), scalar())
            .prop_map(|(name, a, b)| format!(r#""{name}":[{a},{b}]"#)),
        (select(vec!["$gt", "$gte", "$lt", "$lte"]), select(vec!["1", "2", r#""""#, r#""b""#]))
            .prop_map(|(name, a)| format!(r#""{name}":{a}"#)),
        any::<bool>().prop_map(|exists| format!(r#""$exists":{exists}"#)),
    ];
    let leaf = (select(vec!["a", "a", "b", "b.c", "w7"]), operator)
        .prop_map(|(path, op)| format!(r#"{{"{path}":{{{op}}}}}"#));
    let by_id = (select(vec!["$eq", "$ne", "$gt", "$gte", "$lt", "$lte"]), 0..KEYS)
        .prop_map(|(name, id)| format!(r#"{{"$id":{{"{name}":"{id}"}}}}"#));
    let by_null = select(vec![r#"{"b.c":null}"#, r#"{"b.c":{"$ne":null}}"#]).prop_map(str::to_owned);
    prop_oneof![6 => leaf, 1 => by_id, 1 => by_null].prop_recursive(2, 4, 2, move |inner| {
        (select(vec!["$and", "$or"]), inner.clone(), inner)
            .prop_map(|(name, a, b)| format!(r#"{{"{name}":[{a},{b}]}}"#))
    })
}

fn quantization() -> impl Strategy<Value = Quantization> {
    proptest::sample::select(vec![Quantization::None, Quantization::F16, Quantization::I8])
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        16 => (0..KEYS, 0..12_u64, metadata()).prop_map(|(key, vector, metadata)| Step::Put { key, vector, metadata }),
        4 => (0..KEYS).prop_map(Step::Delete),
        3 => Just(Step::Flush),
        2 => Just(Step::Index),
        1 => prop_oneof![Just(Step::Crash), (any::<bool>(), quantization()).prop_map(|(has_index, quantization)| Step::Restart { has_index, quantization })],
        8 => (proptest::option::weighted(0.85, filter()), 0..14_u64, 0..20_usize)
            .prop_map(|(filter, query, k)| Step::Check { filter, query, k }),
    ]
}

/// The first vector is too long for a graph. The next three are so similar that quantization mixes up their order.
fn vector(n: u64, dimensions: usize) -> Vec<f32> {
    if (1..=3).contains(&n) {
        return scattered(n, dimensions).into_iter().map(|x| 0.5 + x * 1e-4).collect();
    }
    scattered(n, dimensions).into_iter().map(|x| if n == 0 { x * 1e30 } else { x }).collect()
}

type Model = BTreeMap<Key, (Vec<f32>, String)>;

fn check(store: &Kept<Points>, model: &Model, metric: Metric, search: Search) {
    let ask = |request| store.try_search(&Query(request)).unwrap().0;
    let (filter, query) = (search.filter.clone(), metric.prepare(search.vector.clone()));
    let mut matching = model.clone();
    matching.retain(|id, (_, metadata)| {
        filter.as_ref().is_none_or(|filter| filter.matches(id, metadata.as_bytes()))
    });

    let score = |vector: &Vec<f32>| metric.score(&query, &metric.prepare(vector.clone()));
    let all = matching.iter().map(|(id, (vector, _))| Found { id: id.to_string(), score: score(vector) });
    let expected = nearest_of(all.collect(), search.k);
    let limit = search.k + 1;
    assert!(matches!(ask(Request::Search(vec![search])), Reply::Hits(hits) if hits == [expected]));
    assert!(
        matches!(ask(Request::Count(filter.clone())), Reply::Count(count) if count == matching.len() as u64)
    );

    let payload = Payload { with: With { vector: true, metadata: true }, max_bytes: 200, defers: false };
    let (mut scrolled, mut after) = (Vec::new(), None);
    loop {
        let Reply::Page(page) =
            ask(Request::Scroll { after, upto: None, limit, filter: filter.clone(), payload })
        else {
            panic!()
        };
        after = page.rows.last().map(|point| point.key.clone());
        scrolled.extend(page.rows.into_iter().map(|point| (point.key, point.value.unwrap())));
        if !page.is_full {
            break;
        }
    }
    let encoded = matching
        .iter()
        .map(|(id, (vector, metadata))| (id.clone(), value::encode(vector, metadata).unwrap()));
    assert_eq!(scrolled, encoded.collect::<Vec<_>>());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(quick_or_full(4, 36)))]

    #[test]
    fn search_count_and_scroll_equal_the_model(
        metric in proptest::sample::select(vec![Metric::Euclidean, Metric::Cosine, Metric::Dot]),
        quantization in quantization(),
        // Unquantized vectors of the larger size are split in memory.
        dimensions in proptest::sample::select(vec![DIMENSIONS, 67]),
        steps in proptest::collection::vec(step(), 60..200),
    ) {
        let vector = |n| vector(n, dimensions);
        let (dir, mut options) = (tempfile::tempdir().unwrap(), indexed(dimensions, metric).with_quantization(quantization));
        let mut store = Kept::<Points>::open(dir.path().join("7"), options.clone());
        store.create().unwrap();
        let (mut model, mut positions) = (Model::new(), (1..).map(|n| at(1, n)));
        for step in steps {
            let mut append = |key: &Key, value| {
                store.append(&[Write { position: positions.next().unwrap(), key: key.clone(), value }]).unwrap();
            };
            match step {
                Step::Put { key, vector: n, metadata } => {
                    let key = Key::from(key.to_string());
                    append(&key, Some(value::encode(&vector(n), &metadata).unwrap()));
                    model.insert(key, (vector(n), metadata));
                }
                Step::Delete(key) => {
                    append(&key.to_string().into(), None);
                    model.remove(key.to_string().as_str());
                }
                Step::Flush => while store.tend(Idle::Yes).unwrap() {},
                Step::Index => while options.indexer().is_some_and(Indexer::round) {},
                Step::Crash | Step::Restart { .. } => {
                    if let Step::Restart { has_index, quantization } = step {
                        store.close().unwrap();
                        options = if has_index { indexed(dimensions, metric) } else { StoreOptions::new(dimensions, metric) };
                        options.quantization = quantization;
                    }
                    drop(store);
                    store = Kept::open(dir.path().join("7"), options.clone());
                }
                Step::Check { filter, query, k } => {
                    let filter = filter.map(|json| Filter::parse(RawValue::from_string(json).unwrap()).unwrap());
                    check(&store, &model, metric, Search { vector: vector(query), k, filter, exact: true, ef: None });
                }
            }
        }
    }
}
