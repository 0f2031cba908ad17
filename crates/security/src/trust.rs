//! Defines the names that appear in the nodes' certificates. A name identifies the node's role (control or data) and the node's
//! cluster. It does not contain the node's address. The cluster is identified by its *trust id*.
//!
//! The trust id also tells who issues the certificates. With the built-in CA, it is one random label. With an *external* CA, such
//! as a company's, it is a domain, and a node has the DNS names `KIND.DOMAIN` and `ID.KIND.DOMAIN`.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use data_encoding::HEXLOWER;
use serde::{Deserialize, Serialize};

use crate::error::SecurityError;
use crate::token::random;

/// The longest DNS label (RFC 1035, section 2.3.4).
const MAX_LABEL_BYTES: usize = 63;
/// A DNS name has at most 253 bytes, and must have room for `ID.control.` before the domain.
const MAX_DOMAIN_BYTES: usize = 253 - MAX_LABEL_BYTES - ".control.".len();

/// The normalized forms of a [`Trust`].
#[cfg(feature = "schema")]
const PATTERN: &str =
    r"^(t[a-z0-9]{0,62}|([a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?\.)+[a-z]([a-z0-9-]{0,61}[a-z0-9])?)$";

/// The role in a node's certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum NodeKind {
    /// A control node.
    Control,
    /// A data node.
    Data,
}

impl NodeKind {
    pub(crate) const ALL: [Self; 2] = [Self::Control, Self::Data];

    /// Returns the name under which the removal of a node is recorded, such as `data/d1`.
    pub fn qualified(self, id: &str) -> String {
        format!("{self}/{id}")
    }
}

impl FromStr for NodeKind {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let kind = Self::ALL.into_iter().find(|kind| kind.to_string().eq_ignore_ascii_case(text.trim()));
        kind.ok_or("the kinds of node are control and data")
    }
}

impl fmt::Display for NodeKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Control => "control",
            Self::Data => "data",
        })
    }
}

/// The id that all certificates of one cluster contain: random with the built-in CA, or else a domain. It stays the same across CA
/// rotations.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(
    feature = "schema",
    derive(schemars::JsonSchema),
    schemars(extend("pattern" = PATTERN, "maxLength" = MAX_DOMAIN_BYTES))
)]
#[serde(try_from = "String")]
pub struct Trust(String);

impl Trust {
    pub(crate) fn generate() -> Result<Self, SecurityError> {
        // The last label of a DNS name must not be a number.
        Ok(Self(format!("t{}", HEXLOWER.encode(&random::<10>()?))))
    }

    /// Parses the domain of a cluster with an external CA, ignoring case, surrounding white space and a final dot.
    ///
    /// # Errors
    /// If the text is not a domain of at least two labels.
    pub fn domain(text: &str) -> Result<Self, SecurityError> {
        Self::parse_domain(text).map_err(|why| SecurityError::new(format!("--trust {why}")))
    }

    fn parse_domain(text: &str) -> Result<Self, &'static str> {
        let text = text.trim();
        let text = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
        // The last label begins with a letter, so that the name is not taken for an IP address (RFC 1123, section 2.1).
        let ends_in_word =
            text.rsplit_once('.').is_some_and(|(_, last)| last.starts_with(char::is_alphabetic));
        if ends_in_word && text.len() <= MAX_DOMAIN_BYTES && text.split('.').all(is_label) {
            Ok(Self(text))
        } else {
            Err(
                "is not a domain such as vec.example.com (two or more labels of letters, digits and hyphens, at most 181 characters)",
            )
        }
    }

    /// Returns whether the certificates come from an external CA.
    pub fn is_domain(&self) -> bool {
        self.0.contains('.')
    }

    /// Returns the DNS names that an external CA must issue to a node: `KIND.DOMAIN` and `ID.KIND.DOMAIN`.
    ///
    /// # Errors
    /// As [`check_label`].
    pub fn names_of(&self, kind: NodeKind, id: &str) -> Result<[String; 2], SecurityError> {
        check_label(id)?;
        Ok([self.server_name(kind), format!("{id}.{kind}.{self}")])
    }

    /// Returns the node that a certificate with these lower-case DNS names identifies. Other names are ignored, since browsers
    /// may need them. The error completes a sentence about the certificate.
    pub(crate) fn node_named<'a>(&self, names: &'a [String]) -> Result<(NodeKind, &'a str), String> {
        let suffix = format!(".{self}");
        let prefixes: BTreeSet<&str> = names.iter().filter_map(|name| name.strip_suffix(&suffix)).collect();
        if prefixes.iter().any(|prefix| prefix.contains('*')) {
            return Err(format!("has a wildcard name under {self}, so it identifies no node"));
        }
        let mut kinds = Vec::new();
        let mut nodes = Vec::new();
        for kind in NodeKind::ALL {
            if prefixes.contains(kind.to_string().as_str()) {
                kinds.push(kind);
            }
            let ending = format!(".{kind}");
            let ids = prefixes.iter().copied().filter_map(|prefix| prefix.strip_suffix(&ending));
            nodes.extend(ids.filter(|id| is_label(id)).map(|id| (kind, id)));
        }
        match (&kinds[..], &nodes[..]) {
            (&[kind], &[(of_node, id)]) if kind == of_node => Ok((kind, id)),
            ([], []) => Err(format!(
                "has neither the DNS name control.{self} nor data.{self}, so it belongs to another service or another cluster"
            )),
            ([], [(kind, _)]) => Err(format!("lacks the DNS name {kind}.{self}")),
            ([kind], []) => Err(format!("lacks the DNS name ID.{kind}.{self}, where ID is the node's id")),
            _ => {
                Err(format!("has the names of more than one identity under {self}, so it identifies no node"))
            }
        }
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

/// Checks that a node's id can be part of a DNS name, as a cluster with an external CA requires.
///
/// # Errors
/// If the id is not one lower-case DNS label.
pub fn check_label(id: &str) -> Result<(), SecurityError> {
    if is_label(id) {
        return Ok(());
    }
    Err(SecurityError::new(format!(
        "the id {id:?} can't be part of a certificate's name: with --trust, an id must be one lower-case DNS label (1 to 63 \
         characters of a-z, 0-9 and inner hyphens)"
    )))
}

fn is_label(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    (1..=MAX_LABEL_BYTES).contains(&text.len())
        && text.bytes().all(is_allowed)
        && !text.starts_with('-')
        && !text.ends_with('-')
}

impl TryFrom<String> for Trust {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        if text.contains('.') {
            return Self::parse_domain(&text);
        }
        let text = text.trim().to_ascii_lowercase();
        let is_word = text.len() < 64 && text.bytes().all(|byte| byte.is_ascii_alphanumeric());
        if is_word && text.starts_with('t') {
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
