//! Defines the names that appear in the nodes' certificates. A name identifies the node's role (control or data) and the node's
//! cluster. It does not contain the node's address. The cluster is identified by a random *trust id*.

use std::fmt;

use data_encoding::HEXLOWER;
use serde::{Deserialize, Serialize};

use crate::error::SecurityError;
use crate::token::random;

/// The role in a node's certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeKind {
    /// A control node.
    Control,
    /// A data node.
    Data,
}

impl fmt::Display for NodeKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Control => "control",
            Self::Data => "data",
        })
    }
}

/// The random id that all certificates of one cluster contain. It stays the same across CA rotations.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(try_from = "String")]
pub struct Trust(String);

impl Trust {
    pub(crate) fn generate() -> Result<Self, SecurityError> {
        // The last label of a DNS name must not be a number.
        Ok(Self(format!("t{}", HEXLOWER.encode(&random::<10>()?))))
    }

    /// Returns the TLS server name of all nodes of a kind: `control.T` or `data.T`.
    pub(crate) fn server_name(&self, kind: NodeKind) -> String {
        format!("{kind}.{self}")
    }

    /// Returns a node's URI without the trailing node name.
    pub(crate) fn uri_prefix(&self, kind: NodeKind) -> String {
        format!("ruvector://{self}/{kind}/")
    }
}

impl TryFrom<String> for Trust {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let text = text.trim().to_ascii_lowercase();
        let is_label = text.len() < 64 && text.bytes().all(|byte| byte.is_ascii_alphanumeric());
        if is_label && text.starts_with('t') {
            Ok(Self(text))
        } else {
            Err(
                "is not a valid trust id (the cluster's name in certificates: `t`, then up to 62 letters or digits)",
            )
        }
    }
}

impl fmt::Display for Trust {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
