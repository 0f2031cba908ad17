//! Finds a key in the text of an error. The released reports and a store's faults carry only that text.

use super::Quotation;

impl<'a> Quotation<'a> {
    /// Takes the first quoted text for the key.
    pub(super) fn of_sentence(error: &'a str) -> Option<Self> {
        let (before, quoted) = error.split_once('"')?;
        let mut rest = quoted.chars();
        while let Some(letter) = rest.next().filter(|letter| *letter != '"') {
            if letter == '\\' {
                rest.next();
            }
        }
        let key = &quoted[..quoted.len() - rest.as_str().len()];
        let after = rest.as_str().split([':', '"']).next().unwrap_or_default();
        Some(Self { before, key, after })
    }
}
