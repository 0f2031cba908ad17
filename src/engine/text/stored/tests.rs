//! Tests of the matcher, and of the table against the sources of apply.

use std::path::{Path, PathBuf};

use super::*;

/// Replaces each `{...}` with `{}`.
fn without_placeholder_names(text: &str) -> String {
    let is_name = |name: &str| name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    let parts = text.split('{').map(|part| match part.split_once('}') {
        Some((name, rest)) if is_name(name) => format!("}}{rest}"),
        Some(_) | None => part.to_owned(),
    });
    parts.collect::<Vec<_>>().join("{")
}

fn files_below(dir: &Path) -> Vec<PathBuf> {
    let paths = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    paths.flat_map(|path| if path.is_dir() { files_below(&path) } else { vec![path] }).collect()
}

/// Returns the code that produces stored texts, with continued string literals and adjacent placeholders joined.
fn sources_of_apply() -> String {
    // The chaos runner includes this module too.
    let parents = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors();
    let metadata = parents.map(|parent| parent.join("src/engine/metadata")).find(|dir| dir.is_dir()).unwrap();
    let submodules = files_below(&metadata.join("apply")).into_iter();
    let files = submodules.chain(["apply.rs", "location.rs", "members.rs"].map(|name| metadata.join(name)));
    let code: String = files.map(|file| std::fs::read_to_string(file).unwrap()).collect();
    without_placeholder_names(&code.split("\\\n").map(str::trim_start).collect::<String>())
        .replace("{}{}", "{}")
}

#[test]
fn every_current_template_is_produced_by_apply() {
    let sources = sources_of_apply();
    let is_literal = |text: &str| sources.contains(&format!("\"{}\"", without_placeholder_names(text)));
    for (stored, _) in CURRENT {
        // Apply assembles two kinds of text from a pair of literals.
        let is_abort = stored.strip_suffix(": {stored}").is_some_and(is_literal);
        let is_member_event = stored.strip_prefix("control node {} ").is_some_and(is_literal);
        assert!(is_literal(stored) || is_abort || is_member_event, "apply does not produce: {stored}");
    }
    for (stored, _) in OLDER_BUILDS {
        assert!(!is_literal(stored), "apply still produces: {stored}");
    }
}

/// A new sentence in the state could never be reworded without another template.
#[test]
fn apply_stores_no_new_sentence() {
    let sources = sources_of_apply();
    let calls = ["reject(", ".event(", "split_event("].map(|call| sources.matches(call).count());
    assert!(
        calls.iter().sum::<usize>() <= 142,
        "{calls:?}: use a `Reason` or a `Message` (src/engine/metadata/messages.rs)"
    );
}

#[test]
fn every_template_matches_its_own_text_and_keeps_all_values() {
    for (stored, displayed) in CURRENT.iter().chain(OLDER_BUILDS) {
        assert_eq!(stored.matches('{').count(), displayed.matches("{}").count(), "{stored}");
        let fill = |template: &str| {
            let literals = without_placeholder_names(template);
            let mut literals = literals.split("{}");
            let first = literals.next().unwrap().to_owned();
            literals.enumerate().fold(first, |text, (number, literal)| format!("{text}v{number}{literal}"))
        };
        assert_eq!(reword_stored(&fill(stored)), fill(displayed));
    }
}

#[test]
fn template_must_match_the_whole_text() {
    assert_eq!(reword_stored("d1 is heard again"), "d1 is alive again");
    for text in ["", "cancelled", " is heard again", "node d1 is heard again", "d1 is heard again today"] {
        assert!(matches!(reword_stored(text), Cow::Borrowed(same) if same == text), "{text}");
    }
}

#[test]
fn nested_texts_are_reworded() {
    assert_eq!(
        reword_stored(
            "move of shard 7 from d1 to d2: put back too often, lastly: another store took the node's name"
        ),
        "move of shard 7 from d1 to d2: restarted too many times; the last cause was: the node registered with a different store"
    );
    assert_eq!(
        reword_stored(
            "field `mass_failure_share` is a share, at most 1, not 2; with 1 rebuilding is held back only when all nodes are gone"
        ),
        "field `mass_failure_share` must be a fraction of at most 1, not 2; at 1, rebuilding is delayed only if all nodes are down"
    );
}

#[test]
fn user_text_is_unchanged() {
    for key in ["{}", "{stored}", "größe", "d1 is heard again"] {
        assert_eq!(
            reword_stored(&format!("field `labels.{key}` has up to 256 bytes, not 300")),
            format!("field `labels.{key}` may have at most 256 bytes, not 300")
        );
    }
    assert_eq!(
        reword_stored("put back too often, lastly: disk: {} is full"),
        "restarted too many times; the last cause was: disk: {} is full"
    );
}

#[test]
fn ambiguous_user_text_does_not_match() {
    assert!(capture("from {text} to {text}", "from a b to c").is_some());
    assert!(capture("from {text} to {text}", "from a to b to c").is_none());
}

#[test]
fn length_and_depth_are_bounded() {
    let long = format!("{} is heard again", "d".repeat(MAX_BYTES));
    assert_eq!(reword_stored(&long), long);

    let nested = "put back too often, lastly: ".repeat(MAX_DEPTH + 2);
    assert_eq!(reword_stored(&nested).matches("restarted").count(), MAX_DEPTH);
}
