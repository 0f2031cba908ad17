//! Defines roles and permissions. A token has a role, and an API route requires a permission. This module decides which callers
//! have which permission.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::trust::NodeKind;

/// The role of a token. The names are stored in the replicated state: a new role needs a new command version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "TokenRole"))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Role {
    /// May request a certificate for a new data node.
    Join,
    /// May read from control nodes, and read and search on data nodes.
    Reader,
    /// A reader that may also write to data nodes.
    Writer,
    /// A reader that may also drain, move and rebalance.
    Operator,
    /// An operator that may also change settings, collections and aliases. It can't delete data before a grace period ends.
    Manager,
    /// May make any client request.
    Admin,
}

impl Role {
    /// All roles.
    pub const ALL: &[Self] =
        &[Self::Join, Self::Reader, Self::Writer, Self::Operator, Self::Manager, Self::Admin];

    /// Returns the role as rosters and lists of tokens show it. Programs of 0.1.17 reject a whole response that has an unknown
    /// role, so a data node would miss revocations. On a data node, a manager has exactly an operator's permissions.
    #[must_use]
    pub fn listed(self) -> Self {
        if self == Self::Manager { Self::Operator } else { self }
    }

    /// Returns the role's name.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Join => "join",
            Self::Reader => "reader",
            Self::Writer => "writer",
            Self::Operator => "operator",
            Self::Manager => "manager",
            Self::Admin => "admin",
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for Role {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let role = Self::ALL.iter().find(|role| role.as_str().eq_ignore_ascii_case(text));
        role.copied().ok_or("the roles are join, reader, writer, operator, manager and admin")
    }
}

/// The permission that a route requires. A control node has every permission.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Need {
    /// No authentication.
    Anyone,
    /// A join token, or the recorded key of the data node that the path names.
    Joiner,
    /// A reader, or any data node.
    Routing,
    /// A reader.
    Reader,
    /// A writer.
    Writer,
    /// The data node that the path names.
    OwnNode,
    /// Any data node. Tokens are not accepted.
    DataNode,
    /// An operator.
    Operator,
    /// A manager.
    Manager,
    /// An admin.
    Admin,
    /// A control node.
    Control,
}

impl Need {
    /// Describes the required credentials, and how to get them.
    pub(crate) fn remedy(self) -> String {
        let role = match self {
            Self::Anyone | Self::Routing | Self::Reader => Role::Reader,
            Self::Joiner => Role::Join,
            Self::Writer => Role::Writer,
            Self::Operator => Role::Operator,
            Self::Manager => Role::Manager,
            Self::Admin => Role::Admin,
            Self::OwnNode => {
                return "the certificate of that data node (start it with --access join.json, or with --cert-file)".to_owned();
            }
            Self::DataNode => {
                return "a data node's certificate (start it with --access join.json, or with --cert-file)"
                    .to_owned();
            }
            Self::Control => {
                return "a control node's certificate (start it with --security-dir, or with --cert-file)"
                    .to_owned();
            }
        };
        format!("the role {role} (`ruvector-cluster tokens create NAME --role {role}`)")
    }
}

/// An authenticated caller.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Identity {
    /// The holder of the token with this name.
    Token(String, Role),
    /// A data node.
    Node(String),
    /// A control node, or another holder of the CA's key.
    Control(String),
}

impl Identity {
    pub(crate) fn of_node(kind: NodeKind, id: &str) -> Self {
        match kind {
            NodeKind::Control => Self::Control(id.to_owned()),
            NodeKind::Data => Self::Node(id.to_owned()),
        }
    }

    /// Returns the kind and the id of a node, or `None` for a token.
    pub(crate) fn node(&self) -> Option<(NodeKind, &str)> {
        match self {
            Self::Control(id) => Some((NodeKind::Control, id)),
            Self::Node(id) => Some((NodeKind::Data, id)),
            Self::Token(..) => None,
        }
    }

    /// Returns whether this caller has the permission `need`. `node` is the data node in the request's path.
    pub(crate) fn meets(&self, need: Need, node: Option<&str>) -> bool {
        use Need::{Anyone, Control, DataNode, Joiner, Manager, Operator, OwnNode, Reader, Routing, Writer};
        match self {
            Self::Control(_) => true,
            Self::Node(name) if matches!(need, Joiner | OwnNode) => node == Some(name),
            Self::Node(_) => matches!(need, Anyone | Routing | DataNode),
            Self::Token(_, Role::Join) => matches!(need, Anyone | Joiner),
            Self::Token(_, Role::Reader) => matches!(need, Anyone | Routing | Reader),
            Self::Token(_, Role::Writer) => matches!(need, Anyone | Routing | Reader | Writer),
            Self::Token(_, Role::Operator) => matches!(need, Anyone | Routing | Reader | Operator),
            Self::Token(_, Role::Manager) => matches!(need, Anyone | Routing | Reader | Operator | Manager),
            Self::Token(_, Role::Admin) => !matches!(need, DataNode | Control),
        }
    }
}

/// Formats the caller as in events: `token:NAME`, `node:d1` or `control:n1`.
impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Token(name, _) => write!(f, "token:{name}"),
            Self::Node(name) => write!(f, "node:{name}"),
            Self::Control(name) => write!(f, "control:{name}"),
        }
    }
}
