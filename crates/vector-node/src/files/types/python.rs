//! Converts a value as Python and NumPy print it to JSON. `to_csv` of pandas writes lists, arrays and dicts so.

use super::{NULL, normalize_number, quoted};

/// Bounds the recursion.
const MAX_DEPTH: usize = 64;

pub(super) fn parse(text: &str) -> Option<String> {
    let mut parser = Parser { rest: text };
    let json = parser.value(MAX_DEPTH)?;
    parser.rest.is_empty().then_some(json)
}

struct Parser<'a> {
    rest: &'a str,
}

impl Parser<'_> {
    /// Consumes `token` if it comes next, after any whitespace.
    fn accept(&mut self, token: char) -> bool {
        let after = self.rest.trim_ascii_start().strip_prefix(token);
        self.rest = after.unwrap_or(self.rest);
        after.is_some()
    }

    fn value(&mut self, depth: usize) -> Option<String> {
        let depth = depth.checked_sub(1)?;
        match ['[', '(', '{', '\'', '"'].into_iter().find(|token| self.accept(*token)) {
            Some('[') => self.list(Vec::new(), ']', depth),
            Some('(') => self.list(Vec::new(), ')', depth),
            Some('{') => self.dict_or_set(depth),
            Some(quote) => self.string(quote).as_deref().map(quoted),
            None => self.word(depth),
        }
    }

    /// NumPy separates elements by whitespace alone.
    fn list(&mut self, mut items: Vec<String>, close: char, depth: usize) -> Option<String> {
        loop {
            let is_separated =
                items.is_empty() || self.accept(',') || self.rest.starts_with([' ', '\r', '\n']);
            if self.accept(close) {
                return Some(format!("[{}]", items.join(",")));
            }
            items.push(self.value(depth).filter(|_| is_separated)?);
        }
    }

    fn dict_or_set(&mut self, depth: usize) -> Option<String> {
        // Any other set, such as `{1}`, could be an array of PostgreSQL.
        let may_be_set = self.rest.starts_with('\'');
        let mut entries = Vec::new();
        while !self.accept('}') {
            if !entries.is_empty() && !self.accept(',') {
                return None;
            }
            let key = self.value(depth).filter(|key| !key.starts_with(['[', '{']))?;
            if !self.accept(':') {
                return self.list(vec![key], '}', depth).filter(|_| may_be_set && entries.is_empty());
            }
            // Without the space that Python prints, `{12:30}` is no dict.
            let key =
                if key.starts_with('"') { key } else { self.rest.starts_with(' ').then(|| quoted(&key))? };
            entries.push(format!("{key}:{}", self.value(depth)?));
        }
        Some(format!("{{{}}}", entries.join(",")))
    }

    fn string(&mut self, quote: char) -> Option<String> {
        let (mut chars, mut string) = (self.rest.chars(), String::new());
        let code_point = |chars: &mut std::str::Chars<'_>, digits: usize| {
            char::from_u32(
                (0..digits).try_fold(0, |code: u32, _| Some(code * 16 + chars.next()?.to_digit(16)?))?,
            )
        };
        loop {
            string.push(match chars.next()? {
                '\\' => match chars.next()? {
                    'n' => '\n',
                    'r' => '\r',
                    't' => '\t',
                    'x' => code_point(&mut chars, 2)?,
                    'u' => code_point(&mut chars, 4)?,
                    'U' => code_point(&mut chars, 8)?,
                    escaped @ ('\\' | '\'' | '"') => escaped,
                    _ => return None,
                },
                other if other == quote => break,
                other => other,
            });
        }
        self.rest = chars.as_str();
        Some(string)
    }

    /// Parses a constant, a number or a call.
    fn word(&mut self, depth: usize) -> Option<String> {
        let text = self.rest.trim_ascii_start();
        self.rest = text.trim_start_matches(|c: char| c.is_ascii_alphanumeric() || "_.+-".contains(c));
        match &text[..text.len() - self.rest.len()] {
            "True" | "np.True_" => Some(true.to_string()),
            "False" | "np.False_" => Some(false.to_string()),
            "None" | "nan" | "inf" | "-inf" | "NaT" => Some(NULL.to_owned()),
            "Decimal" => normalize_number(self.argument(depth)?.trim_matches('"')),
            name if ["array", "np.float", "np.int", "np.uint", "np.str_"]
                .iter()
                .any(|start| name.starts_with(start)) =>
            {
                self.argument(depth)
            }
            // Python prints neither, so `[+49 030]` is text.
            word if matches!(word.as_bytes(), [b'+', ..] | [b'0', b'0'..=b'9', ..]) => None,
            word => normalize_number(word),
        }
    }

    /// Parses `(VALUE)` or `(VALUE, dtype=NAME)`.
    fn argument(&mut self, depth: usize) -> Option<String> {
        self.rest = self.rest.strip_prefix('(')?;
        let value = self.value(depth)?;
        let (options, rest) = self.rest.split_once(')')?;
        self.rest = rest;
        (options.is_empty() || options.strip_prefix(',')?.trim_ascii_start().starts_with("dtype="))
            .then_some(value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn literals_become_json() {
        for (literal, json) in [
            ("[[ 1.  -2.e+00]\n [nan 3]]", "[[1.0,-2.0e+00],[null,3]]"),
            (r#"{'a': "b's", 1: (True,), 'c': '\xe9\n\\'}"#, r#"{"a":"b's","1":[true],"c":"é\n\\"}"#),
            ("{'a': array(['x', None], dtype=object), 'b': np.float32(0.7)}", r#"{"a":["x",null],"b":0.7}"#),
            ("{'a', 'b'}", r#"["a","b"]"#),
        ] {
            assert_eq!(parse(literal).unwrap(), json);
        }
        for text in ["[1 2 ... 9]", "[1,000]", "[1-2]", "{1,2}", "{12:30}", "[1] x", &"[".repeat(100_000)] {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
