//! The connection options of admin commands: the control nodes' addresses, and the caller's credentials.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use ruvector_cluster_process::arguments::{address_list, host_port};
use ruvector_cluster_protocol::control::{ControlClient, ControlOptions};
use ruvector_cluster_protocol::ids::check_host_port;
use ruvector_cluster_security::{
    Access, CertificateFiles, Credentials, Expected, Https, NodeKey, NodeKind, SecurityDir, TOKEN_VARIABLE,
    now_ms,
};

use super::connected::Connected;
use super::failure::{Exit, Failure};
use super::output::Mode;
use super::probe::{self, Needs};
use crate::engine::text::quoted;

const DEFAULT_URL: &str = "127.0.0.1:7000";
/// The timeout of one attempt. It allows for a large plan, or for a node to find that it has no leader.
const ATTEMPT_TIMEOUT_MS: u64 = 8_000;

// A wrapper may put an option before the command, and its user another behind it. So the last one counts.
#[derive(clap::Args)]
#[command(next_help_heading = "Connection and output options")]
pub(super) struct Target {
    /// An access file with the cluster's addresses, CA and a token; RUVECTOR_CLUSTER_TOKEN overrides the token
    /// [default: ~/.config/ruvector-cluster/access.json]
    #[arg(long, global = true, value_name = "FILE", env = "RUVECTOR_CLUSTER_ACCESS", hide_env_values = true)]
    #[arg(overrides_with = "access")]
    access: Option<PathBuf>,
    /// The control nodes' addresses [default: those in the access file, or else 127.0.0.1:7000]
    #[arg(
        long,
        global = true,
        value_name = "HOST:PORT,...",
        env = "RUVECTOR_CLUSTER_URL",
        hide_env_values = true
    )]
    #[arg(aliases = ["seeds", "coordinators", "endpoints"])]
    #[arg(overrides_with = "url")]
    url: Option<String>,
    /// Authenticate as a control node, without a token, using the `control` directory that `security init` created
    #[arg(long, global = true, value_name = "DIR")]
    #[arg(overrides_with = "security_dir")]
    security_dir: Option<PathBuf>,
    /// The cluster's domain, if your own CA issues its certificates
    #[arg(long, global = true, value_name = "DOMAIN")]
    #[arg(overrides_with = "trust")]
    pub(super) trust: Option<String>,
    /// The root certificates (PEM) of your CA
    #[arg(long, global = true, value_name = "FILE")]
    #[arg(overrides_with = "ca_file")]
    ca_file: Option<PathBuf>,
    /// Authenticate with this certificate (PEM) of a control node, without a token; needs --trust, --ca-file and --key-file
    #[arg(long, global = true, value_name = "FILE")]
    #[arg(overrides_with = "cert_file")]
    cert_file: Option<PathBuf>,
    /// The private key (PEM) of --cert-file
    #[arg(long, global = true, value_name = "FILE")]
    #[arg(overrides_with = "key_file")]
    key_file: Option<PathBuf>,
    /// The output format; --json is short for -o json
    #[arg(short, long, global = true, value_enum, default_value_t = Mode::Table, value_name = "MODE")]
    #[arg(aliases = ["format", "write-out"], short_alias = 'w')]
    #[arg(overrides_with = "output")]
    pub(super) output: Mode,
    /// Retry a change whose outcome was unknown; with the same key it takes effect only once
    #[arg(long, global = true, value_name = "KEY")]
    #[arg(overrides_with = "idempotency_key")]
    idempotency_key: Option<String>,
}

/// Extracts the `host:port` of a URL or a bare address.
pub(super) fn address(url: &str) -> Result<String, String> {
    let address = host_port(url.split_once("://").map_or(url, |(_, rest)| rest));
    check_host_port(address).map(|()| address.to_owned())
}

impl Target {
    pub(super) fn security_dir(&self) -> Result<&Path, Failure> {
        let missing = || {
            Failure::new(
                Exit::Usage,
                "--security-dir is required: pass the `control` directory that `security init` created",
            )
        };
        self.security_dir.as_deref().ok_or_else(missing)
    }

    /// Returns the files of an external CA, if their four options are given.
    pub(super) fn certificates(&self) -> Result<Option<CertificateFiles>, Failure> {
        let files = CertificateFiles::from_options(
            self.trust.as_deref(),
            self.ca_file.as_deref(),
            self.cert_file.as_deref(),
            self.key_file.as_deref(),
        );
        files.map_err(|error| Failure::new(Exit::Usage, error))
    }

    /// Returns the path with which the command authenticates as a control node, if it does.
    fn control_identity(&self) -> Option<&PathBuf> {
        self.cert_file.as_ref().or(self.security_dir.as_ref())
    }

    /// Returns the control nodes' addresses. Precedence: `--url`, `access`, default.
    pub(super) fn addresses(&self, access: Option<&Access>) -> Result<Vec<String>, Failure> {
        let of_file = || access.map_or(DEFAULT_URL.to_owned(), |access| access.urls.join(","));
        let text = self.url.clone().unwrap_or_else(of_file);
        let source = if self.url.is_some() { "--url" } else { "`urls` in the access file" };
        let urls =
            address_list(&text).map_err(|why| Failure::new(Exit::Usage, format!("{source}: {why}")))?;
        match urls.into_iter().map(address).collect::<Result<Vec<_>, _>>() {
            Ok(addresses) if !addresses.is_empty() => Ok(addresses),
            Ok(_) => Err(Failure::new(Exit::Usage, format!("{source}: lists no control node"))),
            Err(why) => Err(Failure::new(Exit::Usage, format!("{source}: {why}"))),
        }
    }

    fn has_https_url(&self) -> bool {
        self.url.as_ref().is_some_and(|url| url.contains("https://"))
    }

    /// Returns the file of `--access`. Otherwise looks next to the security directory, where `security init` writes them, and
    /// then at the default path. Skips that search if `--url` names a cluster without TLS.
    fn access_file(&self) -> Option<PathBuf> {
        let beside = self
            .security_dir
            .iter()
            .flat_map(|dir| ["../admin.json", "../join.json"].map(|name| dir.join(name)));
        let default = std::env::home_dir().map(|home| home.join(".config/ruvector-cluster/access.json"));
        let may_be_secure = self.url.is_none() || (self.has_https_url() && self.control_identity().is_none());
        self.access.clone().or_else(|| beside.chain(default).find(|path| may_be_secure && path.exists()))
    }

    fn credentials(&self, access: Option<&Access>) -> Result<Option<Credentials>, Failure> {
        if let Some(files) = self.certificates()? {
            let external = files.read(Expected::Kind(NodeKind::Control), now_ms())?;
            return Ok(Some(Credentials::of_external(external)));
        }
        let wants_tls =
            self.has_https_url() || std::env::var_os(TOKEN_VARIABLE).is_some_and(|token| !token.is_empty());
        Ok(match (&self.security_dir, access) {
            (Some(dir), _) => {
                let (key, authority) = (NodeKey::generate()?, SecurityDir::read(dir, now_ms())?.authority);
                let issued =
                    authority.issue(NodeKind::Control, "command-line", key.public_pem(), now_ms())?;
                Some(Credentials::of_node(&key, &issued)?)
            }
            (None, Some(access)) => Some(Credentials::of_client(access)?),
            (None, None) if wants_tls => {
                return Err(Failure::new(
                    Exit::Usage,
                    format!("https and {TOKEN_VARIABLE} need the cluster's CA: pass --access"),
                ));
            }
            (None, None) => None,
        })
    }

    /// Connects to a control node that is ready. A failure here means that nothing was done.
    pub(super) async fn connect(&self) -> Result<Connected, Failure> {
        self.connect_for(Needs::Leader).await
    }

    /// Like `connect`, for a command that works without a leader.
    pub(super) async fn connect_to_survivor(&self) -> Result<Connected, Failure> {
        self.connect_for(Needs::Survivor).await
    }

    async fn connect_for(&self, needs: Needs) -> Result<Connected, Failure> {
        let file = self.access_file();
        let access = file.as_ref().map(Access::read).transpose()?;
        let (urls, credentials) = (self.addresses(access.as_ref())?, self.credentials(access.as_ref())?);
        let tls = credentials.as_ref().map(|credentials| Https::new(credentials, NodeKind::Control));
        let first = probe::find(&urls, tls.as_ref(), needs).await.map_err(|failure| {
            match self.control_identity().or(file.as_ref()) {
                Some(file) => Failure::new(failure.exit, format!("with {}: {failure}", file.display())),
                None => failure,
            }
        })?;
        let mut options =
            ControlOptions { attempt_timeout_ms: ATTEMPT_TIMEOUT_MS, ..ControlOptions::new(urls.clone()) };
        options.coordinators.rotate_left(first);
        let control = match &credentials {
            Some(credentials) => ControlClient::secure(options, credentials)?,
            None => ControlClient::new(options)?,
        };
        control.prefer(0);
        control.introduce_operator();
        Connected::new(urls, control, credentials, self.idempotency_key.clone())
    }

    /// Adds this cluster's connection flags to a remedy command, so that it can be pasted.
    pub(super) fn aimed(&self, remedy: &str) -> String {
        let options = [
            ("access", self.access.as_deref().map(Path::as_os_str)),
            ("url", self.url.as_deref().map(OsStr::new)),
            ("security-dir", self.security_dir.as_deref().map(Path::as_os_str)),
            ("trust", self.trust.as_deref().map(OsStr::new)),
            ("ca-file", self.ca_file.as_deref().map(Path::as_os_str)),
            ("cert-file", self.cert_file.as_deref().map(Path::as_os_str)),
            ("key-file", self.key_file.as_deref().map(Path::as_os_str)),
        ];
        let mut flags = String::new();
        for (name, value) in options {
            let Some(value) = value else { continue };
            // Admin commands read only these two from the environment.
            let is_inherited = matches!(name, "access" | "url")
                && std::env::var_os(format!("RUVECTOR_CLUSTER_{}", name.to_uppercase())).as_deref()
                    == Some(value);
            if !is_inherited && !remedy.contains(&format!(" --{name} ")) {
                flags += &format!(" --{name} {}", quoted(&value.to_string_lossy()));
            }
        }
        match remedy.split_once(' ') {
            Some((program, rest)) if !remedy.ends_with(" --help") => format!("{program}{flags} {rest}"),
            _ => remedy.to_owned(),
        }
    }
}
