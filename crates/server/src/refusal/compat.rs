//! Derives a [`Refusal`] from the sentences of data nodes up to 0.1.16, which send none. Those sentences can't change any more.

use super::Refusal;

impl Refusal {
    pub(super) fn of_sentence(status: u16, detail: &str) -> Self {
        // Other errors may name an item too, such as the first one that a failed batch has not written.
        if !matches!(status, 400 | 413 | 422) {
            return Self::default();
        }
        let (cause, verb) = detail.rsplit_once("; nothing was ").unwrap_or((detail, ""));
        let refusal = Self { no_effect: !verb.is_empty(), cause: cause.into(), ..Self::default() };
        if let Some(named) = refusal.with_named_item() {
            return named;
        }
        // The rows are too many, or a sidecar's program refuses them only in combination. A refusal of the whole collection
        // ends in "nothing was done".
        if status == 422 && verb == "written" {
            return Self { refused_field: Some("rows".to_owned()), ..refusal };
        }
        refusal
    }

    /// Parses `points[7] (id "a"): why` and ``field `points[7].vector` (id "a"): why``. The id is optional.
    fn with_named_item(&self) -> Option<Self> {
        let (before, rest) = self.cause.split_once('[')?;
        let field = before.rsplit('`').next().filter(|field| matches!(*field, "points" | "rows"))?;
        let (index, rest) = rest.split_once(']')?;
        let has_key = rest.contains(" (id \"") || rest.contains(" (key \"");
        let (place, why) = rest.split_once(if has_key { "): " } else { ": " })?;
        let cause = match place.strip_prefix('.').and_then(|path| path.split_once('`')) {
            Some((path, _)) => format!("field `{path}`: {why}"),
            None => why.to_owned(),
        };
        Some(Self {
            // A node validates all items before it writes any.
            no_effect: true,
            refused_field: Some(field.to_owned()),
            refused_index: Some(index.parse().ok()?),
            cause: cause.into(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sentences_of_older_nodes_name_the_item() {
        for (detail, index, cause) in [
            (r#"points[1] (id "a: [2]"): bad: very; nothing was written"#, Some(1), "bad: very"),
            (r#"rows[12] (key "a"...): bad; nothing was written"#, Some(12), "bad"),
            (
                r#"field `points[0].vector[3]` (id "a"): bad; nothing was done"#,
                Some(0),
                "field `vector[3]`: bad",
            ),
            ("field `points[4]`: bad; nothing was done", Some(4), "bad"),
            ("the values conflict; nothing was written", None, "the values conflict"),
        ] {
            let refusal = Refusal::of_sentence(422, detail);
            assert!(refusal.is_of_items(), "{detail}");
            assert_eq!(refusal.refused_index, index, "{detail}");
            assert_eq!(&*refusal.cause, cause);
        }
    }

    #[test]
    fn other_errors_of_older_nodes_refuse_no_item() {
        for (status, detail) in [
            (422, "the config is invalid; nothing was done"),
            (413, "the body is too large"),
            (429, "7 vectors are waiting to be indexed on this node; nothing was written"),
            (503, r#"no primary; written: 1 of 2; not written: 1, first points[1] (id "a"): why"#),
        ] {
            assert!(!Refusal::of_sentence(status, detail).is_of_items(), "{detail}");
        }
    }
}
