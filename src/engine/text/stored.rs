//! Rewords the messages that are stored in the replicated state (*stored texts*) before they are displayed.
//!
//! Stored texts are rejection details, event details and migration errors. They are part of the state and of its hash, so every
//! build must store the same bytes. The code that produces a stored text therefore can't change the wording. [`reword_stored`]
//! improves the wording when a text is shown. The reworded text must never be stored or proposed.
//!
//! This concerns command versions 1 to 7. Later events and rejections are stored as codes (`metadata/messages.rs`).
//!
//! `stored/templates.rs` has pairs of templates. The first template of a pair matches a whole stored text, and the second gives
//! the wording to display. The first template has three kinds of placeholder:
//!
//! - `{}` is one word, such as an id or a number.
//! - `{text}` is any text, and is copied unchanged.
//! - `{stored}` is another stored text, and is reworded in turn.
//!
//! The second template has one `{}` for each of these placeholders, in the same order.

mod templates;

use std::borrow::Cow;

use templates::{CURRENT, OLDER_BUILDS};

/// Longer texts are returned unchanged. Rows hold at most 512 bytes of text, and the longest rejection lists 10 node ids.
const MAX_BYTES: usize = 2_048;
/// How deeply stored texts nest. The deepest is an aborted migration, the limit on its restarts, and the last restart's cause.
const MAX_DEPTH: usize = 3;

/// Returns the wording in which a stored text is displayed. A text that matches no template is returned unchanged.
pub(crate) fn reword_stored(text: &str) -> Cow<'_, str> {
    reword(text, MAX_DEPTH)
}

fn reword(text: &str, depth: usize) -> Cow<'_, str> {
    if depth == 0 || text.len() > MAX_BYTES {
        return Cow::Borrowed(text);
    }
    let mut templates = CURRENT.iter().chain(OLDER_BUILDS);
    let Some((values, displayed)) =
        templates.find_map(|(stored, displayed)| Some((capture(stored, text)?, displayed)))
    else {
        return Cow::Borrowed(text);
    };
    let mut values = values.into_iter();
    let mut reworded = String::new();
    for literal in displayed.split("{}") {
        reworded.push_str(literal);
        match values.next() {
            Some(Value::Verbatim(value)) => reworded.push_str(value),
            Some(Value::Stored(value)) => reworded.push_str(&reword(value, depth - 1)),
            None => {}
        }
    }
    Cow::Owned(reworded)
}

/// The part of a text that a placeholder matched.
enum Value<'a> {
    Verbatim(&'a str),
    Stored(&'a str),
}

/// Matches `text` against `template` without backtracking, and returns the placeholders' values.
///
/// Free text that contains the literal after its placeholder does not match, because its end would be ambiguous.
fn capture<'a>(template: &str, text: &'a str) -> Option<Vec<Value<'a>>> {
    let mut parts = template.split('{').peekable();
    let mut rest = text.strip_prefix(parts.next()?)?;
    let mut values = Vec::new();
    while let Some(part) = parts.next() {
        let (placeholder, literal) = part.split_once('}')?;
        let is_last = parts.peek().is_none();
        let (value, after) =
            if is_last { (rest.strip_suffix(literal)?, "") } else { rest.split_once(literal)? };
        let is_valid = match placeholder {
            "" => !value.is_empty() && !value.contains(char::is_whitespace),
            _ => is_last || !after.contains(literal),
        };
        if !is_valid {
            return None;
        }
        values.push(if placeholder == "stored" { Value::Stored(value) } else { Value::Verbatim(value) });
        rest = after;
    }
    rest.is_empty().then_some(values)
}

#[cfg(test)]
mod tests;
