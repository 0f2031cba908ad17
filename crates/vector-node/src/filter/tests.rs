use super::*;

fn parse(json: &str) -> Result<Filter, String> {
    Filter::parse(RawValue::from_string(json.to_owned()).unwrap())
}

#[test]
fn filters_follow_the_rules_of_mongodb() {
    let metadata = r#"{"tenant":"a","year":2020,"big":9007199254740993,"tags":["x","y"],"none":null,"empty":[],
        "doc":{"lang":"de","parts":[{"n":1},{"n":5}]},"flat.key":true,"deep":[[7]],"twice":1,"twice":2,"zero":-0.0}"#;
    let matching = [
        "{}",
        r#"{"$id":"p1","id":null}"#,
        r#"{"$id":{"$in":["p1"],"$nin":["p2"],"$ne":"p","$gt":"p","$gte":"p1","$lte":"p1","$lt":"q"}}"#,
        r#"{"tenant":"a","year":{"$gte":2020,"$lt":2021}}"#,
        r#"{"year":2.02e3,"zero":0,"twice":2}"#,
        r#"{"big":{"$gt":9007199254740992,"$lt":9007199254740994}}"#,
        r#"{"tags":"y","doc.lang":"de","doc.parts.n":{"$gt":4},"flat.key":true}"#,
        r#"{"tags":{"$in":["q","x"],"$nin":["z"]},"tenant":{"$gt":"","$lte":"a"}}"#,
        r#"{"none":null,"absent":null,"tenant":{"$ne":null}}"#,
        r#"{"absent":{"$ne":1,"$nin":[2],"$exists":false}}"#,
        r#"{"none":{"$exists":true},"empty":{"$exists":true},"doc":{"$exists":true}}"#,
        r#"{"tags":{"$all":["y","x"]},"tenant":{"$all":["a"]},"absent":{"$all":[null]}}"#,
        r#"{"$not":{"tenant":"a","year":1},"year":{"$not":{"$gt":2020}},"absent":{"$not":{"$lt":1}}}"#,
        r#"{"$not":{"$not":{"$id":"p1"}},"tags":{"$not":{"$all":["x","z"]}}}"#,
        r#"{"$or":[{"tenant":"b"},{"$and":[{"year":{"$gt":-1.5}},{"tags":"x"}]}]}"#,
    ];
    let others = [
        r#"{"$or":[{"$id":{"$nin":["p1"]}},{"$id":{"$gt":"p1"}},{"$id":{"$lt":"p1"}},{"id":"p1"}]}"#,
        r#"{"tenant":"b"}"#,
        r#"{"tenant":"b","tenant":"a"}"#,
        r#"{"year":"2020"}"#,
        r#"{"year":{"$lt":"z"}}"#,
        r#"{"tenant":{"$gt":0}}"#,
        r#"{"flat.key":{"$lt":5}}"#,
        r#"{"big":9007199254740992}"#,
        r#"{"tags":{"$ne":"x"}}"#,
        r#"{"tags":{"$in":[]}}"#,
        r#"{"tags":{"$all":["x","z"]}}"#,
        r#"{"tags":{"$all":[]}}"#,
        r#"{"$not":{"tenant":"a"}}"#,
        r#"{"tags":{"$not":{"$gt":"x"}}}"#,
        r#"{"deep":7}"#,
        r#"{"twice":1}"#,
        r#"{"lang":"de"}"#,
        r#"{"empty":null}"#,
        r#"{"absent":{"$lt":1}}"#,
    ];
    for (filters, expected) in [(&matching[..], true), (&others[..], false)] {
        for json in filters {
            assert_eq!(parse(json).unwrap().matches("p1", metadata.as_bytes()), expected, "{json}");
        }
    }
}

#[test]
fn missing_or_unreadable_metadata_have_no_fields() {
    for metadata in [&b""[..], b"{", b"[1]", b"\xff"] {
        assert!(parse(r#"{"a":{"$exists":false}}"#).unwrap().matches("p1", metadata));
    }
}

#[test]
fn malformed_filter_is_refused_with_its_place() {
    let nested = format!("{}{{\"a\":1}}{}", r#"{"$or":["#.repeat(9), "]}".repeat(9));
    let many = format!(r#"{{"$or":[{}]}}"#, vec![r#"{"a":1}"#; 257].join(","));
    let values = format!(r#"{{"a":{{"$in":[{}]}}}}"#, vec!["1"; 10_001].join(","));
    for (json, message) in [
        (r#""tenant = a""#, "`filter` must be an object"),
        (r#"{"$nor":[{"a":1}]}"#, "`filter.$nor` is an unknown operator"),
        (r#"{"$not":{}}"#, "`filter.$not` is empty"),
        (r#"{"a":{"$not":1}}"#, "for a value, use `$ne`"),
        (r#"{"a":{"$not":{"$not":{"$eq":1}}}}"#, "`filter.a.$not` takes other operators"),
        (r#"{"a":{"$all":1}}"#, "`filter.a.$all` must be an array"),
        (&format!(r#"{{"a":{{"$all":{:?}}}}}"#, Vec::from_iter(0..257)), "more than 256 conditions"),
        (&format!(r#"{}{{"a":1}}{}"#, r#"{"$not":"#.repeat(9), "}".repeat(9)), "at most 8 levels"),
        (r#"{"$or":[{"a":1},{"b":{"$regex":"x"}}]}"#, "`filter.$or[1].b.$regex` is an unknown operator"),
        (r#"{"a":{"b":1}}"#, "a dotted path"),
        (r#"{"a":[1,2]}"#, "use `$in`"),
        (r#"{"a":{}}"#, "`filter.a` needs a value"),
        (r#"{"$and":[]}"#, "at least one filter"),
        (r#"{"$or":[{}]}"#, "`filter.$or[0]` is empty"),
        (r#"{"a":{"$in":1}}"#, "`filter.a.$in` must be an array"),
        (r#"{"a":{"$gt":true}}"#, "must be a number or a string"),
        (r#"{"a":{"$exists":1}}"#, "must be true or false"),
        (&format!(r#"{{"{}":1}}"#, "k".repeat(257)), "at most 256 bytes"),
        (&format!(r#"{{"a":"{}"}}"#, "k".repeat(1 << 20)), "more than the limit"),
        (r#"{"$id":{"$nin":[1]}}"#, "`filter.$id.$nin` takes only strings"),
        (r#"{"$id":{"$exists":true}}"#, "ids take only"),
        (&nested, "at most 8 levels"),
        (&many, "more than 256 conditions"),
        (&values, "more than 10000 values"),
    ] {
        let error = parse(json).unwrap_err();
        assert!(error.contains(message), "{error}");
    }
}

#[test]
fn condition_that_selects_a_missing_field_is_doubtful() {
    let is_doubtful = |json| !parse(json).unwrap().doubtful_paths().is_empty();
    for json in [
        r#"{"$not":{"a":1}}"#,
        r#"{"a":{"$not":{"$eq":1}}}"#,
        r#"{"a":{"$ne":1}}"#,
        r#"{"$or":[{"b":1},{"a":{"$nin":[1]}}]}"#,
        r#"{"a":{"$exists":false}}"#,
        r#"{"a.b":null}"#,
    ] {
        assert!(is_doubtful(json), "{json}");
    }
    for json in
        [r#"{"a":1}"#, r#"{"$not":{"a":{"$ne":1}}}"#, r#"{"a":{"$ne":null}}"#, r#"{"$id":{"$ne":"a"}}"#]
    {
        assert!(!is_doubtful(json), "{json}");
    }
}

#[test]
fn null_matches_an_array_in_which_any_object_lacks_the_field() {
    let lacking = ["1", "{}", r#"{"b":1}"#, r#"[{"b":1}]"#, r#"[{"b":{"c":1}},{}]"#, r#"{"b":[{"c":1},{}]}"#];
    let others = ["[]", "[null]", "[[{}]]", r#"[{"b":[]}]"#, r#"[{"b":{"c":1}},7]"#, r#"[{"b.c":1}]"#];
    for (values, is_null) in [(lacking, true), (others, false)] {
        for metadata in values.map(|value| format!(r#"{{"a":{value}}}"#)) {
            let conditions = ["null", r#"{"$in":[null,5]}"#, r#"{"$ne":null}"#, r#"{"$nin":[null,5]}"#];
            let filters = conditions.map(|condition| parse(&format!(r#"{{"a.b.c":{condition}}}"#)).unwrap());
            let found = filters.map(|filter| filter.matches("p1", metadata.as_bytes()));
            assert_eq!(found, [is_null, is_null, !is_null, !is_null], "{metadata}");
        }
    }
}

#[test]
fn null_on_a_dotted_path_travels_inside_an_array() {
    let sent = |json| serde_json::to_string(&parse(json).unwrap()).unwrap();
    let matches = |wire: &str| serde_json::from_str::<Filter>(wire).unwrap().matches("p1", br#"{"a":[]}"#);
    let (same, changed) = (r#"{"a":null,"a.b":1}"#, r#"{"a.b":null}"#);
    assert_eq!(sent(same), same);
    assert_eq!(sent(changed), format!("[{changed}]"), "0.1.17 has another rule without the array");
    assert_eq!((matches(&sent(changed)), matches(changed)), (false, false));
}

#[test]
fn filter_with_a_long_integer_is_exact_or_rejected_by_the_shard() {
    for json in [r#"{"a":89012601234567890121}"#, r#"{"a":{"$in":[1,89012601234567890121]}}"#] {
        let sent = serde_json::to_string(&parse(json).unwrap()).unwrap();
        assert_eq!(sent, format!("[[{json}]]"), "an older node unwraps only one array");
        let received: Filter = serde_json::from_str(&sent).unwrap();
        assert!(received.matches("p1", br#"{"a":89012601234567890121}"#));
        assert!(!received.matches("p1", br#"{"a":89012601234567890122}"#));
    }
    let short = r#"{"a":{"$gt":18446744073709551615,"$lt":1e300}}"#;
    assert_eq!(serde_json::to_string(&parse(short).unwrap()).unwrap(), short);
}
