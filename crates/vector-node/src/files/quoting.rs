//! Defines the kinds of quoting, and decodes PostgreSQL's escapes. Both CSV and JSON Lines may have those.

/// How cells protect delimiters and line ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Quoting {
    /// A cell may be in double quotes, as in RFC 4180
    Csv,
    /// Quotes and backslashes are ordinary text
    None,
    /// PostgreSQL's text format: backslash escapes, and \N for a missing value
    Postgres,
}

/// Decodes the escapes that PostgreSQL's `COPY TO` writes. Returns `None` if the cell has no backslash, or any other escape.
pub(super) fn unescape(cell: &str) -> Option<String> {
    let (plain, rest) = cell.split_at(cell.find('\\')?);
    let (mut chars, mut text) = (rest.chars(), plain.to_owned());
    while let Some(next) = chars.next() {
        text.push(match next {
            '\\' => match chars.next()? {
                'b' => '\x08',
                'f' => '\x0c',
                'n' => '\n',
                'r' => '\r',
                't' => '\t',
                'v' => '\x0b',
                escaped @ ('\\' | ',' | ';' | '|') => escaped,
                _ => return None,
            },
            other => other,
        });
    }
    Some(text)
}
