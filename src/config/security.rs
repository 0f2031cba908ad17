//! The options that turn on a control node's security.

use std::path::PathBuf;

use ruvector_cluster_security::OwnCertificate;

use super::{ConfigError, Values};

/// A control node's security files and options.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SecurityOptions {
    /// The `control` directory that `security init` creates.
    pub dir: PathBuf,
    /// The certificate for clients that request a server name other than the cluster's.
    pub own_certificate: Option<OwnCertificate>,
    /// Serves `/metrics` without a token.
    pub open_metrics: bool,
}

impl SecurityOptions {
    /// Creates the options for this security directory.
    pub fn new(dir: impl Into<PathBuf>) -> Self {
        Self { dir: dir.into(), own_certificate: None, open_metrics: false }
    }

    pub(super) fn from_values(values: &Values) -> Result<Option<Self>, ConfigError> {
        let own_certificate = match (values.text("tls-cert"), values.text("tls-key")) {
            (Some(certificate), Some(key)) => {
                Some(OwnCertificate { certificate: certificate.into(), key: key.into() })
            }
            (Some(_), None) => return Err(values.refuse("tls-cert", "needs --tls-key")),
            (None, Some(_)) => return Err(values.refuse("tls-key", "needs --tls-cert")),
            (None, None) => None,
        };
        let open_metrics = values.switch("open-metrics")?;
        match values.text("security-dir") {
            Some(dir) => Ok(Some(Self { dir: dir.into(), own_certificate, open_metrics })),
            None if own_certificate.is_some() => Err(values.refuse("tls-cert", "needs --security-dir")),
            None => Ok(None),
        }
    }
}
