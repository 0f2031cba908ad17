//! Reads *access files*: the JSON files that tell a client how to reach a secure cluster. The command line and the Rust and
//! Python clients all use them.
//!
//! An access file has these fields:
//! - `urls`: the control nodes' URLs.
//! - `ca_pem`: the certificate of the cluster's CA.
//! - `trust`: the id or domain that identifies the cluster in all its certificates.
//! - `token` (optional): a bearer token.

use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use crate::certificate::Certificate;
use crate::error::SecurityError;
use crate::files;
use crate::token::{Digest, PREFIX, Token};
use crate::trust::Trust;

/// The environment variable whose token overrides that of an access file.
pub const TOKEN_VARIABLE: &str = "RUVECTOR_CLUSTER_TOKEN";

/// A cluster's addresses, the CA that authenticates it, and the client's token.
#[derive(Clone, Debug)]
pub struct Access {
    /// The URLs of the control nodes.
    pub urls: Vec<String>,
    /// The certificate of the cluster's CA.
    pub ca_pem: String,
    /// The cluster's trust id.
    pub trust: Trust,
    /// The bearer token.
    pub token: Option<Token>,
    /// The source file, and its digest when it was read. Clients reload the file when it changes.
    pub(crate) source: Option<Source>,
}

#[derive(Clone, Debug)]
pub(crate) struct Source {
    pub(crate) path: PathBuf,
    pub(crate) digest: Digest,
    /// The function that reloads the file in the same way.
    pub(crate) read: fn(&Path) -> Result<Access, SecurityError>,
}

impl Access {
    /// Creates an `Access` that is not backed by a file. `urls` may be `host:port`.
    pub fn new(urls: &[String], ca_pem: String, trust: Trust, token: Option<Token>) -> Self {
        let url = |url: &String| {
            let url = url.trim().trim_end_matches('/');
            format!("https://{}", url.split_once("://").map_or(url, |(_, rest)| rest))
        };
        Self { urls: urls.iter().map(url).collect(), ca_pem, trust, token, source: None }
    }

    /// Reads an access file, and the token of [`TOKEN_VARIABLE`] if that is set.
    ///
    /// # Errors
    /// If the file can't be read, or is not an access file.
    pub fn read(path: impl AsRef<Path>) -> Result<Self, SecurityError> {
        let mut access = Self::read_file(path.as_ref())?;
        if let Some(text) = std::env::var_os(TOKEN_VARIABLE).filter(|text| !text.is_empty()) {
            let no_token = || {
                SecurityError::new(format!(
                    "{TOKEN_VARIABLE} is not a valid token (visible ASCII characters without spaces): correct it, or unset it"
                ))
            };
            access.token = Some(text.to_str().and_then(Token::parse).ok_or_else(no_token)?);
            access.source = access.source.take().map(|source| Source {
                digest: access.digest(),
                read: |path| Self::read(path),
                ..source
            });
        }
        Ok(access)
    }

    /// Reads an access file, ignoring the environment.
    ///
    /// # Errors
    /// As [`Access::read`].
    pub fn read_file(path: &Path) -> Result<Self, SecurityError> {
        if path.to_str().is_some_and(|text| text.starts_with(PREFIX)) && !path.exists() {
            return Err(SecurityError::new(format!(
                "expected the path of an access file, but got a token: pass the token in {TOKEN_VARIABLE}"
            )));
        }
        let text = files::read(path)?;
        let access = Self::parse(&text).map_err(|why| {
            let remedy = "copy the access file again, or create one with `ruvector-cluster tokens create`";
            SecurityError::of_file(path, format!("{why}: {remedy}"))
        })?;
        let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
        Ok(Self { source: Some(Source { path, digest: access.digest(), read: Self::read_file }), ..access })
    }

    /// Parses field by field, because serde's errors would quote the values.
    fn parse(text: &str) -> Result<Self, String> {
        let file: Value =
            serde_json::from_str(text).map_err(|error| format!("is not valid JSON ({error})"))?;
        let field = |name: &str| {
            file[name].as_str().map(str::to_owned).ok_or(format!("has no string field `{name}`"))
        };
        let urls = serde_json::from_value::<Vec<String>>(file["urls"].clone()).unwrap_or_default();
        if urls.is_empty() {
            return Err("has no list of control nodes in `urls`".to_owned());
        }
        let trust = Trust::try_from(field("trust")?).map_err(|why| format!("`trust` {why}"))?;
        let token = match file["token"] {
            Value::Null => None,
            _ => Some(
                Token::parse(&field("token")?)
                    .ok_or("`token` is not a valid token (visible ASCII characters without spaces)")?,
            ),
        };
        let access = Self::new(&urls, field("ca_pem")?, trust, token);
        Certificate::all_of(&access.ca_pem).map_err(|why| format!("`ca_pem` {why}"))?;
        if !access.trust.is_domain() && access.generation().is_none() {
            return Err(format!("`ca_pem` contains no CA for trust id {}", access.trust));
        }
        Ok(access)
    }

    /// Returns a hash of the trust id, the CA and the token, to detect changes.
    pub(crate) fn digest(&self) -> Digest {
        let token = self.token.as_ref().map_or("", Token::expose);
        Digest::of(format!("{} {}{token}", self.trust, self.ca_pem).as_bytes())
    }

    /// Returns the generation of the newest trusted CA, counted from 1.
    pub fn generation(&self) -> Option<u32> {
        Certificate::all_of(&self.ca_pem).ok()?.iter().filter_map(|ca| ca.generation(&self.trust)).max()
    }

    /// Returns whether the CA with this public key hash is trusted. One CA may have several certificates.
    pub fn has_ca(&self, sha256: Digest) -> bool {
        Certificate::all_of(&self.ca_pem).is_ok_and(|all| all.iter().any(|ca| ca.key == sha256))
    }

    /// Returns the content of the access file, including the token.
    pub fn to_json(&self) -> String {
        let mut file = json!({"urls": self.urls, "ca_pem": self.ca_pem, "trust": self.trust});
        if let Some(token) = &self.token {
            file["token"] = token.expose().into();
        }
        format!("{file:#}\n")
    }
}
