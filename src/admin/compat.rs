//! Reads from the sentences of older control nodes what they send in no field.

use ruvector_cluster_protocol::wire::Problem;

use super::failure::Failure;
use super::repeated::Named;

impl Failure {
    /// Returns whether the control node's build lacks the request's path, or one of its parameters.
    pub(super) fn is_of_older_build(problem: &Problem) -> bool {
        problem.detail == "there is no such path" || problem.detail.starts_with("unknown query parameter")
    }

    /// Returns whether a refused resume names the collections that lack copies. Newer builds list those in a field.
    pub(super) fn names_collections_to_purge(&self) -> bool {
        self.to_string().contains("--purge")
    }
}

impl Named<'_> {
    /// Returns whether an event's detail says that it was removed. Up to 0.1.16, events lack `removed`.
    pub(super) fn is_removed_in(self, detail: &str) -> bool {
        match self {
            Self::Token(name) => detail == format!("token {name} was revoked"),
            Self::Alias(name) => detail == format!("the alias {name} was removed"),
            Self::Collection(name) if name.starts_with('@') => {
                detail.split([' ', '(', ')']).any(|word| word == name)
            }
            Self::Collection(name) => detail.starts_with(&format!("{name} (")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Named::{Alias, Collection, Token};

    #[test]
    fn released_events_name_what_they_removed() {
        for (named, other, detail) in [
            (Token("ci"), Token("c"), "token ci was revoked"),
            (Alias("docs"), Alias("the"), "the alias docs was removed"),
            (Collection("docs"), Collection("was"), "docs (@12) was purged"),
            (Collection("@12"), Collection("@1"), "docs (@12) was purged"),
            (Collection("@12"), Collection("orphaned"), "the orphaned collection @12 was purged"),
        ] {
            assert!(named.is_removed_in(detail) && !other.is_removed_in(detail), "{detail}");
        }
    }
}
