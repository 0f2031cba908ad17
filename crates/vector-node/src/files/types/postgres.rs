//! Parses an array as PostgreSQL prints it, such as `{a,"b c",NULL}` ("Array Input and Output Syntax" in its manual).

use super::NULL;

/// PostgreSQL's own limit.
const MAX_DIMENSIONS: usize = 6;

type ParseElement<'a> = &'a dyn Fn(&str) -> Option<String>;

pub(super) fn parse_array(text: &str, element: ParseElement<'_>) -> Option<String> {
    let (json, rest) = array(text, element, MAX_DIMENSIONS)?;
    rest.is_empty().then_some(json)
}

/// Returns the JSON of the array at the start of `text`, and the rest.
fn array<'a>(text: &'a str, element: ParseElement<'_>, depth: usize) -> Option<(String, &'a str)> {
    let (mut rest, mut items) = (text.strip_prefix('{')?, Vec::new());
    let depth = depth.checked_sub(1)?;
    while !rest.starts_with('}') {
        if !items.is_empty() {
            rest = rest.strip_prefix(',')?;
        }
        let (item, after) = if rest.starts_with('{') {
            array(rest, element, depth)?
        } else if let Some(inner) = rest.strip_prefix('"') {
            let (string, after) = unquote(inner)?;
            (element(&string)?, after)
        } else {
            // PostgreSQL quotes an element that has any of these.
            match rest.split_at(rest.find(|c: char| c.is_ascii_whitespace() || ",{}\"\\".contains(c))?) {
                ("", _) => return None,
                ("NULL", after) => (NULL.to_owned(), after),
                (word, after) => (element(word)?, after),
            }
        };
        items.push(item);
        rest = after;
    }
    Some((format!("[{}]", items.join(",")), &rest[1..]))
}

/// Returns the text up to the closing quote, and the rest.
fn unquote(text: &str) -> Option<(String, &str)> {
    let (mut chars, mut string) = (text.chars(), String::new());
    loop {
        match chars.next()? {
            '"' => return Some((string, chars.as_str())),
            '\\' => string.push(chars.next()?),
            other => string.push(other),
        }
    }
}
