//! Collects what is wrong with a file, so that one response names all of it, with keys and line numbers.

use std::collections::BTreeMap;

use crate::engine::admission::Refusal;
use crate::engine::text::counted;

/// Further mistakes are only counted.
const MAX_SHOWN: usize = 20;
/// A mistake may quote a value of any length. This fits the longest list of keys.
const MAX_DETAIL_CHARS: usize = 400;
/// The part of a line that a syntax error quotes.
const MAX_QUOTED_CHARS: usize = 80;

pub(super) struct Mistakes<'a> {
    text: &'a str,
    /// Where the text has each key, in bytes.
    offsets: BTreeMap<String, usize>,
    shown: Vec<String>,
    count: usize,
}

impl<'a> Mistakes<'a> {
    pub(super) fn new(text: &'a str) -> Self {
        Self { text, offsets: BTreeMap::new(), shown: Vec::new(), count: 0 }
    }

    pub(super) fn locate(&mut self, key: &str, offset: usize) {
        self.offsets.insert(key.to_owned(), offset);
    }

    /// Records a mistake. A key that the text lacks, or spells otherwise, gets the line of its table.
    pub(super) fn add(&mut self, key: &str, detail: impl AsRef<str>) {
        // A collection that the text lacks has no line. That of the section may belong to another collection.
        let mut keys = std::iter::successors(Some(key), |key| {
            Some(key.rsplit_once('.')?.0).filter(|table| *table != "collections")
        });
        let offset = keys.find_map(|key| self.offsets.get(key).copied());
        self.add_at(offset, key, detail.as_ref());
    }

    /// Records a syntax error. It has no key, so the mistake quotes the line.
    pub(super) fn add_syntax(&mut self, offset: Option<usize>, detail: &str) {
        let line = offset.and_then(|offset| self.text.lines().nth(self.line_number(offset) - 1));
        let mut quoted = String::from("`");
        // The cause may be an invisible character, such as a no-break space.
        for character in line.unwrap_or_default().trim_ascii().chars().take(MAX_QUOTED_CHARS) {
            match character {
                '"' | '\'' | '\\' => quoted.push(character),
                _ => quoted.extend(character.escape_debug()),
            }
        }
        quoted.push('`');
        self.add_at(offset, &quoted, detail);
    }

    fn add_at(&mut self, offset: Option<usize>, subject: &str, detail: &str) {
        self.count += 1;
        if self.shown.len() < MAX_SHOWN {
            let line =
                offset.map(|offset| format!("line {}: ", self.line_number(offset))).unwrap_or_default();
            self.shown.push(format!("{line}{subject}: {detail:.MAX_DETAIL_CHARS$}"));
        }
    }

    fn line_number(&self, offset: usize) -> usize {
        1 + self.text.bytes().take(offset).filter(|byte| *byte == b'\n').count()
    }

    /// Fails if there is a mistake.
    pub(super) fn check(&self) -> Result<(), Refusal> {
        if self.count == 0 {
            return Ok(());
        }
        let mut lines =
            vec![format!("the file has {}, so nothing was done:", counted(self.count, "mistake"))];
        lines.extend(self.shown.iter().cloned());
        if self.count > MAX_SHOWN {
            lines.push(format!("and {} more", self.count - MAX_SHOWN));
        }
        Err(Refusal::Invalid(lines.join("\n")))
    }
}
