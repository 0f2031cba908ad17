//! The corruption error that all modules of this crate share.

/// A corrupt file, with the location of the corruption and a remedy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{file} is damaged at byte {offset}: {why}; {remedy}")]
pub struct Damage {
    /// The file's path, or its name if it has no path.
    pub file: String,
    /// The byte offset of the first corruption.
    pub offset: u64,
    /// What is wrong there.
    pub why: String,
    /// What an operator can do.
    pub remedy: &'static str,
}

/// The remedy for a control node that has lost its files. Its peers still hold every acknowledged write. An older copy of the
/// directory is no remedy, because the node would forget votes and acknowledged entries.
pub const REMEDY_REJOIN: &str = "remove this node from its cluster, empty the directory, and let it join again \
     (if no majority of control nodes is left, restore a backup instead)";

impl Damage {
    pub(crate) fn new(file: impl Into<String>, offset: u64, why: impl Into<String>) -> Self {
        Self { file: file.into(), offset, why: why.into(), remedy: REMEDY_REJOIN }
    }
}
