//! The members of a data node's error response that say what it refused, so that no client has to read the sentence in `detail`.

use serde::{Deserialize, Serialize};

/// The extension members of a problem (RFC 9457, section 3.2). The default says nothing about the request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Refusal {
    /// The node guarantees that the request changed nothing in the collection that served it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub no_effect: bool,
    /// The list in the request, such as `points`, whose items caused the refusal. Without them, the request may succeed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refused_field: Option<String>,
    /// The position in that list, from 0, if a single item is the cause.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refused_index: Option<usize>,
    /// `detail` without what the other members say, for a client that words its own message. Empty if they say nothing.
    #[serde(skip_serializing_if = "str::is_empty")]
    pub cause: Box<str>,
}

impl Refusal {
    /// Reads the body of an error response. Any other body says nothing about the request.
    #[must_use]
    pub fn of_response(body: &[u8]) -> Self {
        serde_json::from_slice(body).unwrap_or_default()
    }

    /// Whether the request had no effect because of its items, so that a request with only the valid ones may succeed.
    #[must_use]
    pub fn is_of_items(&self) -> bool {
        self.no_effect && self.refused_field.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_members_are_read() {
        let body = br#"{"status": 422, "detail": "points[3]: bad; nothing was written", "no_effect": true, "cause": "bad"}"#;
        let expected = Refusal { no_effect: true, cause: "bad".into(), ..Refusal::default() };
        assert_eq!(Refusal::of_response(body), expected);
        assert_eq!(Refusal::of_response(b"<html>points[3]: bad"), Refusal::default());
    }
}
