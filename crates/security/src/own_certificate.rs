//! Loads a server certificate that the operator supplies, for example from a company's CA.
//!
//! A node chooses its certificate by the TLS server name that the client asks for. The cluster's own clients ask for a name that
//! is specific to the cluster, and get the certificate from the cluster's CA. Other clients, such as browsers, ask for a
//! different name and get the operator's certificate.

use std::path::PathBuf;
use std::sync::Arc;

use rustls::sign::CertifiedKey;

use crate::certificate::{Certificate, Validity, certified};
use crate::error::SecurityError;
use crate::files;

/// The files of the certificate that a node presents to clients that request a server name other than the cluster's.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OwnCertificate {
    /// The certificate and its chain, in PEM.
    pub certificate: PathBuf,
    /// Its key, in PEM.
    pub key: PathBuf,
}

impl OwnCertificate {
    pub(crate) fn read(&self) -> Result<(Arc<CertifiedKey>, Validity), SecurityError> {
        let chain = Certificate::all_of(&files::read(&self.certificate)?).map_err(|why| {
            SecurityError::of_file(
                &self.certificate,
                format!("{why}: pass the complete certificate as --tls-cert"),
            )
        })?;
        let certified = certified(&chain, &files::read_private(&self.key)?).map_err(|why| {
            let certificate = self.certificate.display();
            SecurityError::of_file(&self.key, format!("{why}: pass the key of {certificate} as --tls-key"))
        })?;
        Ok((certified, chain[0].validity))
    }
}
