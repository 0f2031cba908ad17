//! The kinds of storage of *attached* servers, which keep their own data and run beside `ruvector-sidecar attach`.

/// Where attached servers keep their shards. All data nodes of a cluster have the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AttachedStorage {
    /// Every server can open every shard, so no copy is ever lost or transferred.
    Shared,
    /// Each shard is on one server's disk.
    Local,
    /// Each shard is on the disks of one or more servers, and never changes.
    ReadOnly,
}

impl AttachedStorage {
    /// All kinds of storage.
    pub const ALL: [Self; 3] = [Self::Shared, Self::Local, Self::ReadOnly];

    /// What the `kind` of every attached server starts with.
    pub const PREFIX: &'static str = "attached/";

    /// The first command version whose control nodes know attached servers. Older ones would create empty shards on them.
    pub const COMMAND_VERSION: u32 = 11;

    /// Returns the `kind` with which such a server registers.
    pub fn kind(self) -> &'static str {
        match self {
            Self::Shared => "attached/shared",
            Self::Local => "attached/local",
            Self::ReadOnly => "attached/read-only",
        }
    }

    /// Returns the storage that a registration's `kind` names, if any.
    pub fn from_kind(kind: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|storage| storage.kind() == kind)
    }

    /// Returns the value of `--storage`.
    pub fn as_str(self) -> &'static str {
        &self.kind()[Self::PREFIX.len()..]
    }
}
