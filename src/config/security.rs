//! The options that turn on a control node's security.

use std::path::{Path, PathBuf};

use ruvector_cluster_security::{CertificateFiles, OwnCertificate, check_label};

use super::{ConfigError, Values};

/// A control node's security files and options. It needs `dir` or `certificates`, and both while its cluster moves from the
/// built-in CA to an external one.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SecurityOptions {
    /// The `control` directory that `security init` creates.
    pub dir: Option<PathBuf>,
    /// The node's certificate from an external CA, such as a company's.
    pub certificates: Option<CertificateFiles>,
    /// The certificate for clients that request a server name other than the cluster's.
    pub own_certificate: Option<OwnCertificate>,
    /// Serves `/metrics` without a token.
    pub open_metrics: bool,
}

impl SecurityOptions {
    /// Creates the options for this security directory.
    pub fn new(dir: impl Into<PathBuf>) -> Self {
        Self { dir: Some(dir.into()), certificates: None, own_certificate: None, open_metrics: false }
    }

    /// Creates the options for a control node's certificate from an external CA. The files are reloaded when they change.
    pub fn with_certificates(files: CertificateFiles) -> Self {
        Self { dir: None, certificates: Some(files), own_certificate: None, open_metrics: false }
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
        let dir = values.text("security-dir").map(PathBuf::from);
        let certificates = certificates(values)?;
        if dir.is_some() || certificates.is_some() {
            Ok(Some(Self { dir, certificates, own_certificate, open_metrics }))
        } else if own_certificate.is_some() {
            Err(values.refuse("tls-cert", "needs --security-dir or --trust"))
        } else {
            Ok(None)
        }
    }
}

/// The options that name the files of an external CA.
const CERTIFICATE_KEYS: [&str; 4] = ["trust", "ca-file", "cert-file", "key-file"];

/// Returns whether any option asks for TLS.
pub(super) fn is_requested(values: &Values) -> bool {
    values.text("security-dir").is_some()
        || CERTIFICATE_KEYS.into_iter().any(|key| values.text(key).is_some())
}

fn certificates(values: &Values) -> Result<Option<CertificateFiles>, ConfigError> {
    let Some(given) = CERTIFICATE_KEYS.into_iter().find(|&key| values.text(key).is_some()) else {
        return Ok(None);
    };
    let path = |key| values.text(key).map(Path::new);
    let files = CertificateFiles::from_options(
        values.text("trust"),
        path("ca-file"),
        path("cert-file"),
        path("key-file"),
    );
    let files = files.map_err(|why| values.refuse(given, why))?;
    check_label(values.required("node-id")?).map_err(|why| values.refuse("node-id", why))?;
    Ok(files)
}
