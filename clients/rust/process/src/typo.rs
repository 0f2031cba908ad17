//! The name that was meant by a mistyped one.

/// How many letters may be wrong, missing, too many or swapped.
const MAX_WRONG: usize = 2;

/// The name nearest to `typed`, in any case, unless more than two letters or half of the name are wrong.
pub fn nearest<'a>(typed: &str, names: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let typed = typed.to_ascii_lowercase();
    let wrong = |name: &str| strsim::damerau_levenshtein(&typed, &name.to_ascii_lowercase());
    let near = names.into_iter().map(|name| (wrong(name), name));
    let near = near.filter(|(wrong, name)| *wrong <= MAX_WRONG && wrong * 2 < name.len());
    near.min_by_key(|(wrong, _)| *wrong).map(|(_, name)| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn up_to_two_letters_may_be_wrong_and_never_half_of_them() {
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
