//! Matches placement rules with a data node. The control nodes decide by it, and `restore` predicts their decision.

use std::collections::{BTreeMap, BTreeSet};

/// What rules can see of a data node.
#[derive(Clone, Copy, Debug)]
pub struct Labelled<'a> {
    /// Its labels.
    pub labels: &'a BTreeMap<String, String>,
    /// Its zone.
    pub zone: Option<&'a String>,
    /// Its rack.
    pub rack: Option<&'a String>,
}

/// A rule that excludes a node.
#[derive(Clone, Copy, Debug)]
pub enum BrokenRule<'a> {
    /// The label, and the values of which the node has none.
    Requires(&'a String, &'a BTreeSet<String>),
    /// The label, and the node's value.
    Excludes(&'a String, &'a String),
}

impl<'a> Labelled<'a> {
    /// Returns the value that a rule on `label` sees. A label named `zone` or `rack` takes precedence over the node's location.
    pub fn value(self, label: &str) -> Option<&'a String> {
        self.labels.get(label).or(match label {
            "zone" => self.zone,
            "rack" => self.rack,
            _ => None,
        })
    }
}

/// Returns the first rule that excludes `node`.
pub fn broken_rule<'a>(
    require: &'a BTreeMap<String, BTreeSet<String>>,
    exclude: &'a BTreeMap<String, BTreeSet<String>>,
    node: Labelled<'a>,
) -> Option<BrokenRule<'a>> {
    let matching =
        |label: &String, values: &BTreeSet<String>| node.value(label).filter(|own| values.contains(*own));
    if let Some((label, values)) = require.iter().find(|(label, values)| matching(label, values).is_none()) {
        return Some(BrokenRule::Requires(label, values));
    }
    exclude.iter().find_map(|(label, values)| Some(BrokenRule::Excludes(label, matching(label, values)?)))
}
