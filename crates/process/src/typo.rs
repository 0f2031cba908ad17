//! Suggests corrections for mistyped names.

/// The maximum edit distance: letters substituted, missing, added or transposed.
const MAX_EDIT_DISTANCE: usize = 2;

/// Returns the name closest to `typed`, ignoring case. A match needs at most two edits, and fewer than half the name's length.
pub fn nearest<'a>(typed: &str, names: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let typed = typed.to_ascii_lowercase();
    let distance = |name: &str| strsim::damerau_levenshtein(&typed, &name.to_ascii_lowercase());
    let near = names.into_iter().map(|name| (distance(name), name));
    let near = near.filter(|(distance, name)| *distance <= MAX_EDIT_DISTANCE && distance * 2 < name.len());
    near.min_by_key(|(distance, _)| *distance).map(|(_, name)| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggestions_have_bounded_edit_distance() {
        let names = ["log", "info", "num_shards", "seeds"];
        for (typed, meant) in [
            ("inof", Some("info")),
            ("NUM_SHARD", Some("num_shards")),
            ("num_sahrd", Some("num_shards")),
            ("lgo", Some("log")),
            ("url", None),
            ("shards", None),
        ] {
            assert_eq!(nearest(typed, names), meant, "{typed}");
        }
    }
}
