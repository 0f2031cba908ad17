//! The control node options that have no field in [`Config`](super::Config). Other programs construct `Config` field by field, so
//! adding a field to `Config` would break their code.

use std::path::PathBuf;

use ruvector_cluster_protocol::origin::AllowedOrigins;
use ruvector_cluster_security::OwnCertificate;

use super::{ConfigError, Sources, Values};

/// The options of a control node that [`Config`](super::Config) has no fields for.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Extras {
    /// Origins whose web pages may send writes, in addition to the cluster's own.
    pub allowed_origins: AllowedOrigins,
    /// `None` if security is disabled.
    pub security: Option<SecurityOptions>,
    /// How long a voter may fail before a spare replaces it. `None` means never.
    pub(crate) replace_voter_after_ms: Option<u64>,
    pub(crate) is_learner_only: bool,
    /// Whether the command version rises only when an operator asks for it.
    pub(crate) is_upgrade_manual: bool,
}

impl Default for Extras {
    fn default() -> Self {
        Self {
            allowed_origins: AllowedOrigins::default(),
            security: None,
            replace_voter_after_ms: Some(600_000),
            is_learner_only: false,
            is_upgrade_manual: false,
        }
    }
}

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

    fn from_values(values: &Values) -> Result<Option<Self>, ConfigError> {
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

impl Extras {
    /// Fails if ignoring these options would start the node without the security that the operator configured.
    pub(crate) fn check_dispensable(&self) -> Result<(), ConfigError> {
        let why = "would be ignored: this program has to use `Config::with_extras`, and pass a `Security` to `server::run_with`";
        self.security
            .as_ref()
            .map_or(Ok(()), |_| Err(ConfigError { key: "--security-dir".to_owned(), why: why.to_owned() }))
    }

    /// Parses and validates these options.
    ///
    /// # Errors
    /// [`ConfigError`] naming the first invalid key.
    pub fn from_sources(sources: &Sources) -> Result<Self, ConfigError> {
        let values = Values::resolve(sources)?;
        let origins = AllowedOrigins::parse(values.text("allow-origin").unwrap_or_default());
        let allowed_origins = origins.map_err(|why| values.refuse("allow-origin", why))?;
        let replace_voter_after_ms = match values.required("replace-voter-after")? {
            "off" => None,
            _ => Some(values.duration_ms("replace-voter-after", 1_000, 30 * 86_400_000)?),
        };
        let is_upgrade_manual = match values.required("upgrade")? {
            "auto" => false,
            "manual" => true,
            _ => return Err(values.refuse("upgrade", "expected auto or manual")),
        };
        let (security, is_learner_only) =
            (SecurityOptions::from_values(&values)?, values.switch("learner-only")?);
        Ok(Self { allowed_origins, security, replace_voter_after_ms, is_learner_only, is_upgrade_manual })
    }
}
