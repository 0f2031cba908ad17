use std::collections::BTreeMap;

use serde_json::value::RawValue;

use super::*;

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Request {
    count: Option<u16>,
    offsets: Vec<i64>,
    weight: f32,
    mode: Option<Mode>,
    by_shard: BTreeMap<u32, Mode>,
    config: serde_json::Value,
    raw: Option<Box<RawValue>>,
}

#[derive(Debug, PartialEq, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Mode {
    Stop,
    Wait(u8),
}

fn parse(body: &str) -> Result<Request, JsonError> {
    parse_body(body.as_bytes(), Limits::NONE, &mut |_| {})
}

#[test]
fn whole_float_is_an_integer_only_where_one_is_expected() {
    let body = r#"{"count": 6e4, "offsets": [-2.0], "weight": 1, "config": {"a": 1.0}, "raw": [1.50]}"#;
    let request = parse(body).unwrap();
    assert_eq!(request.count, Some(60_000));
    assert_eq!(request.offsets, [-2]);
    assert_eq!(request.weight, 1.0);
    assert_eq!(request.config.to_string(), r#"{"a":1.0}"#);
    assert_eq!(request.raw.unwrap().get(), "[1.50]");
}

#[test]
fn enum_is_a_name_or_an_object() {
    let request = parse(r#"{"mode": "stop", "by_shard": {"7": {"wait": 3}}}"#).unwrap();
    assert_eq!(request.mode, Some(Mode::Stop));
    assert_eq!(request.by_shard[&7], Mode::Wait(3));
}

#[test]
fn error_names_the_field_and_what_was_expected() {
    for (body, fault, start, part) in [
        ("[1]", Fault::NotObject, "invalid request body", "a JSON object"),
        (r#"{"count": 1.5}"#, Fault::Structure, "field `count`", "expected an integer from 0 to 65535"),
        (r#"{"count": 65536}"#, Fault::Structure, "field `count`", "expected an integer from 0 to 65535"),
        (r#"{"count": -1}"#, Fault::Structure, "field `count`", "expected an integer from 0 to 65535"),
        (r#"{"offsets": [1e18]}"#, Fault::Structure, "field `offsets[0]`", "expected a 64-bit integer"),
        (r#"{"weight": "1"}"#, Fault::Structure, "field `weight`", "expected a number"),
        (r#"{"mode": true}"#, Fault::Structure, "field `mode`", "expected `stop` or `wait`"),
        (r#"{"weight": NaN}"#, Fault::Syntax, "the body is not JSON, in field `weight`", "no NaN"),
        ("{\0}\0", Fault::Syntax, "the body is not JSON", "save it as UTF-8"),
        ("{} {}", Fault::Syntax, "the body is not JSON", "column 4"),
    ] {
        let error = parse(body).unwrap_err();
        let message = error.to_string();
        assert_eq!(error.fault, fault, "{message}");
        assert!(message.starts_with(start) && message.contains(part), "{message}");
    }
}
