//! Detects a column that has both numbers and text, such as `950` and `1,000`. A filter on numbers skips the text.

use crate::files::point::excerpt;

/// What the cells of one column have been so far.
#[derive(Clone, Copy, Default)]
pub(super) struct Mixed {
    has_number: bool,
    has_text: bool,
}

impl Mixed {
    /// Takes a cell of the column `name` as JSON. Returns a warning for the first cell that makes the column mixed.
    pub(super) fn observe(&mut self, name: &str, json: &str) -> Option<String> {
        let was_mixed = self.has_number && self.has_text;
        self.has_number |= matches!(json.as_bytes(), [b'-' | b'0'..=b'9', ..]);
        self.has_text |= json.starts_with('"');
        (self.has_number && self.has_text && !was_mixed).then(|| {
            format!(
                "with {}, the column `{}` has both numbers and text, and a comparison matches only one kind: \
                 correct the cells, or pass --text-column",
                excerpt(json),
                excerpt(name)
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_cell_of_the_other_kind_gets_a_warning() {
        for cells in [["-1", "null", "2", "\"n/a\"", "3"], ["\"01067\"", "true", "\"\"", "10115", "\"x\""]] {
            let mut column = Mixed::default();
            let warned = cells.map(|json| column.observe("n", json).is_some());
            assert_eq!(warned, [false, false, false, true, false], "{cells:?}");
        }
    }
}
