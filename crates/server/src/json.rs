//! Validates a client's JSON value, and prepares it for storage. The value is stored as text, never as a parsed tree, so numbers
//! keep every digit and object keys keep their order.
//!
//! Others do parse the text: a sidecar's program, and `vector-node` 0.1.0. One value that they can't parse would fail every
//! search of its shard. So this module rejects the JSON that common parsers reject.

mod text;

pub use text::JsonText;

/// Maximum nesting depth, including the value itself. serde_json reads 127 levels, and a request uses three of them.
const MAX_DEPTH: usize = 124;
/// `serde_json::Value` misreads an object with this key. Programs read the top level into a map or a struct, which doesn't.
const RESERVED_KEY: &str = "\"$serde_json::private::RawValue\"";
/// A number without an exponent and with fewer characters than this is within the range of `f64`.
const SAFE_NUMBER_CHARS: usize = 300;
/// Characters of a number that an error shows.
const SHOWN_CHARS: usize = 32;

/// Why a value is refused.
#[derive(Debug, PartialEq, Eq)]
enum Refusal {
    TooDeep,
    LoneSurrogate,
    OutOfRange(String),
    ReservedKey,
}

/// Returns the text to store: `json` without whitespace between tokens, and without needless `\u` escapes.
///
/// # Errors
/// A message that names the request's `field`.
pub fn compact(json: JsonText<&str>, field: &str) -> Result<String, String> {
    compact_text(json.get()).map_err(|refusal| match refusal {
        Refusal::TooDeep => format!("`{field}` is nested more than {MAX_DEPTH} levels deep"),
        Refusal::LoneSurrogate => format!(
            "a string in `{field}` has an unpaired surrogate (\\ud800 to \\udfff), which is not Unicode text"
        ),
        Refusal::OutOfRange(number) => format!(
            "the number {number} in `{field}` is beyond the range of a 64-bit float: send it as a string"
        ),
        Refusal::ReservedKey => format!("the key {RESERVED_KEY} in `{field}` is reserved"),
    })
}

/// `rest` must be valid JSON.
fn compact_text(mut rest: &str) -> Result<String, Refusal> {
    let (mut out, mut depth) = (String::with_capacity(rest.len()), 0);
    while let Some(first) = rest.bytes().next() {
        let token;
        (token, rest) = rest.split_at(token_len(rest.as_bytes()));
        match first {
            b' ' | b'\t' | b'\r' | b'\n' => continue,
            b'"' if token.contains("\\u") => {
                let text: String = serde_json::from_str(token).map_err(|_| Refusal::LoneSurrogate)?;
                out.push_str(&serde_json::Value::String(text).to_string());
                continue;
            }
            b'{' | b'[' if depth == MAX_DEPTH => return Err(Refusal::TooDeep),
            b'{' | b'[' => depth += 1,
            b'}' | b']' => depth -= 1,
            b':' if depth > 1 && ends_with_reserved_key(&out) => return Err(Refusal::ReservedKey),
            b'-' | b'0'..=b'9' if !is_in_range(token) => {
                let more = if token.len() > SHOWN_CHARS { "..." } else { "" };
                return Err(Refusal::OutOfRange(format!("{token:.SHOWN_CHARS$}{more}")));
            }
            _ => {}
        }
        out.push_str(token);
    }
    Ok(out)
}

/// The length of the string, the number or the other single byte with which valid JSON text continues.
fn token_len(json: &[u8]) -> usize {
    match json[0] {
        b'"' => {
            let mut at = 1;
            while json[at] != b'"' {
                at += if json[at] == b'\\' { 2 } else { 1 };
            }
            at + 1
        }
        b'-' | b'0'..=b'9' => json
            .iter()
            .take_while(|byte| matches!(byte, b'0'..=b'9' | b'-' | b'+' | b'.' | b'e' | b'E'))
            .count(),
        _ => 1,
    }
}

fn ends_with_reserved_key(json: &str) -> bool {
    json.strip_suffix(RESERVED_KEY).is_some_and(|before| !before.ends_with('\\'))
}

fn is_in_range(number: &str) -> bool {
    (number.len() < SAFE_NUMBER_CHARS && !number.contains(['e', 'E']))
        || serde_json::from_str::<f64>(number).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stored(json: &str) -> Result<String, Refusal> {
        serde_json::from_str::<serde::de::IgnoredAny>(json).unwrap();
        compact_text(json)
    }

    fn nested(depth: usize) -> String {
        format!("{{\"a\":{}{}}}", "[".repeat(depth - 1), "]".repeat(depth - 1))
    }

    #[test]
    fn numbers_key_order_and_duplicate_keys_are_kept() {
        for json in [
            r#"{"z":-131.63087202006076,"a":170141183460469231731687303715884118073,"z":1.50}"#,
            r#"{"a":[1E+2,-0,1e-999,1.7976931348623157e308,true,null],"b \" }":"c:\\user\\"}"#,
            r#"{"a":"$serde_json::private::RawValue"}"#,
            r#"{"$serde_json::private::RawValue":"x"}"#,
            &nested(MAX_DEPTH),
        ] {
            assert_eq!(stored(json).as_deref(), Ok(json));
        }
    }

    #[test]
    fn whitespace_and_needless_escapes_are_dropped() {
        let json = "{\r\n\t\"\\u00fc\" : [ \"\\ud83c\\udfd4 \\u0000\", \"\\\\ud800\" ]\n}";
        assert_eq!(stored(json).unwrap(), r#"{"ü":["🏔 \u0000","\\ud800"]}"#);
    }

    #[test]
    fn text_that_released_nodes_cannot_parse_is_refused() {
        for (json, error) in [
            (&*nested(MAX_DEPTH + 1), Refusal::TooDeep),
            (&nested(100_000), Refusal::TooDeep),
            (r#"{"a":"\ud800"}"#, Refusal::LoneSurrogate),
            (r#"{"\udc00":1}"#, Refusal::LoneSurrogate),
            (r#"{"a":-1e999}"#, Refusal::OutOfRange("-1e999".to_owned())),
            (&format!("{{\"a\":{}}}", "9".repeat(400)), Refusal::OutOfRange("9".repeat(SHOWN_CHARS) + "...")),
            (r#"{"a":{"t":1,"$serde_json::private::RawValue":"x"}}"#, Refusal::ReservedKey),
            (r#"{"a":[{"\u0024serde_json::private::RawValue" :1}]}"#, Refusal::ReservedKey),
        ] {
            assert_eq!(stored(json), Err(error));
        }
    }
}
