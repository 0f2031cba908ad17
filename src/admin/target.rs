//! Where the cluster is, who asks it, and the requests of a command.

use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use http::Method;
use ruvector_cluster_client::causes::with_causes;
use ruvector_cluster_client::control::{Call, ControlClient, ControlOptions};
use ruvector_cluster_client::ids::check_host_port;
use ruvector_cluster_client::security::{
    Access, Credentials, Https, NodeKey, NodeKind, SecurityDir, SendError, TOKEN_VARIABLE, now_ms, send,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::Instant;

use super::failure::{Exit, Failure};
use super::output::Mode;

const DEFAULT_URL: &str = "127.0.0.1:7000";
/// How long a command waits for a cluster that is starting or electing.
const READY_WITHIN: Duration = Duration::from_secs(5);
const PROBE_PAUSE: Duration = Duration::from_millis(100);

#[derive(clap::Args)]
#[command(next_help_heading = "Where and how")]
pub(super) struct Target {
    /// An access file; RUVECTOR_CLUSTER_TOKEN replaces its token [default: ~/.config/ruvector-cluster/access.json]
    #[arg(long, global = true, value_name = "FILE", env = "RUVECTOR_CLUSTER_ACCESS")]
    access: Option<PathBuf>,
    /// The control nodes [default: those of the access file, else 127.0.0.1:7000]
    #[arg(long, global = true, value_name = "HOST:PORT,...", env = "RUVECTOR_CLUSTER_URL")]
    url: Option<String>,
    /// The folder `control` of `security init`: act as a control node, without a token
    #[arg(long, global = true, value_name = "DIR")]
    security_dir: Option<PathBuf>,
    /// How the result is printed
    #[arg(short, long, global = true, value_enum, default_value_t = Mode::Table, value_name = "MODE")]
    pub(super) output: Mode,
    /// Repeats a change whose outcome was unknown, so that it takes effect once
    #[arg(long, global = true, value_name = "KEY")]
    idempotency_key: Option<String>,
}

/// A cluster that has answered.
pub(super) struct Connected {
    pub(super) urls: Vec<String>,
    control: ControlClient,
    key: Option<String>,
}

impl Target {
    pub(super) fn security_dir(&self) -> Result<&Path, Failure> {
        let missing = || {
            Failure::new(Exit::Usage, "--security-dir is required: the folder `control` of `security init`")
        };
        self.security_dir.as_deref().ok_or_else(missing)
    }

    /// `host:port` of the control nodes: those of `--url`, else those of `access`, else the default.
    pub(super) fn addresses(&self, access: Option<&Access>) -> Result<Vec<String>, Failure> {
        let of_file = || access.map_or(DEFAULT_URL.to_owned(), |access| access.urls.join(","));
        let text = self.url.clone().unwrap_or_else(of_file);
        let source = if self.url.is_some() { "--url" } else { "`urls` of the access file" };
        let address = |url: &str| {
            let address = url.split_once("://").map_or(url, |(_, rest)| rest).trim_end_matches('/');
            check_host_port(address).map(|()| address.to_owned())
        };
        let urls = text.split(|c: char| c == ',' || c.is_whitespace()).filter(|url| !url.is_empty());
        match urls.map(address).collect::<Result<Vec<_>, _>>() {
            Ok(addresses) if !addresses.is_empty() => Ok(addresses),
            Ok(_) => Err(Failure::new(Exit::Usage, format!("{source}: names no control node"))),
            Err(why) => Err(Failure::new(Exit::Usage, format!("{source}: {why}"))),
        }
    }

    /// The given file. Without it and without `--url`: one that `security init` has put beside the security directory, or the default.
    fn access_file(&self) -> Option<PathBuf> {
        let beside = self
            .security_dir
            .iter()
            .flat_map(|dir| ["../admin.json", "../join.json"].map(|name| dir.join(name)));
        let default = std::env::home_dir().map(|home| home.join(".config/ruvector-cluster/access.json"));
        self.access.clone().or_else(|| beside.chain(default).find(|path| self.url.is_none() && path.exists()))
    }

    fn credentials(&self, access: Option<&Access>) -> Result<Option<Credentials>, Failure> {
        let wants_tls = self.url.as_ref().is_some_and(|url| url.contains("https://"))
            || std::env::var_os(TOKEN_VARIABLE).is_some_and(|token| !token.is_empty());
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
                    format!("https and {TOKEN_VARIABLE} need the cluster's CA: give --access"),
                ));
            }
            (None, None) => None,
        })
    }

    /// Finds a control node that is ready. A failure here says that nothing was done.
    pub(super) async fn connect(&self) -> Result<Connected, Failure> {
        let file = self.access_file();
        let access = file.as_ref().map(Access::read).transpose()?;
        let (urls, credentials) = (self.addresses(access.as_ref())?, self.credentials(access.as_ref())?);
        let tls = credentials.as_ref().map(|credentials| Https::new(credentials, NodeKind::Control));
        wait_until_ready(&urls, tls.as_ref()).await.map_err(|failure| {
            match self.security_dir.as_ref().or(file.as_ref()) {
                Some(file) => Failure::new(failure.exit, format!("with {}: {failure}", file.display())),
                None => failure,
            }
        })?;
        let options = ControlOptions::new(urls.clone());
        let control = match &credentials {
            Some(credentials) => ControlClient::secure(options, credentials)?,
            None => ControlClient::new(options)?,
        };
        Ok(Connected { urls, control, key: self.idempotency_key.clone() })
    }
}

async fn wait_until_ready(addresses: &[String], tls: Option<&Https>) -> Result<(), Failure> {
    let http = reqwest::Client::builder().no_proxy().build().map_err(Failure::failed)?;
    let deadline = Instant::now() + READY_WITHIN;
    let probe = async |address: &String| loop {
        let why = match send(tls, http.get(format!("http://{address}/readyz")).timeout(READY_WITHIN)).await {
            Ok(answer) if answer.status().is_success() => return Ok(()),
            Ok(answer) => {
                let (status, body) =
                    (answer.status(), tokio::time::timeout(READY_WITHIN, answer.bytes()).await);
                let body: Bytes = body.ok().and_then(Result::ok).unwrap_or_default();
                let problem: Value = serde_json::from_slice(&body).unwrap_or_default();
                problem["detail"].as_str().map_or(status.to_string(), str::to_owned)
            }
            Err(SendError::Untrusted(error)) => return Err(Failure::from(error)),
            Err(error) => with_causes(&error),
        };
        if Instant::now() >= deadline {
            return Err(Failure::new(Exit::Unreachable, format!("{address}: {why}")));
        }
        tokio::time::sleep(PROBE_PAUSE).await;
    };
    let mut probes: FuturesUnordered<_> = addresses.iter().map(&probe).collect();
    let (mut exit, mut text) =
        (Exit::Unreachable, "no control node can be used; nothing was done".to_owned());
    while let Some(probed) = probes.next().await {
        let Err(failure) = probed else { return Ok(()) };
        exit = if failure.exit == Exit::Denied { Exit::Denied } else { exit };
        text = format!("{text}\n{failure}");
    }
    Err(Failure::new(exit, text))
}

impl Connected {
    /// The answer as it came, and as `T`.
    pub(super) async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<(Value, T), Failure> {
        let json: Value = self.control.send(&Call::get(path)).await?.body;
        let typed = T::deserialize(&json).map_err(Failure::failed)?;
        Ok((json, typed))
    }

    pub(super) async fn write(
        &self,
        method: Method,
        path: &str,
        body: &impl Serialize,
    ) -> Result<Value, Failure> {
        let key = self.key.clone().map_or_else(|| getrandom::u64().map(|bits| format!("{bits:016x}")), Ok);
        let key = key.map_err(Failure::failed)?;
        match self.control.send(&Call::write(method, path, body)?.keyed(&key)).await.map_err(Failure::from) {
            Ok(answered) => Ok(answered.body),
            Err(failure) if failure.exit == Exit::Unreachable => {
                let mut words: Vec<String> =
                    std::env::args_os().map(|word| quoted(&word.to_string_lossy())).collect();
                words.extend(self.key.is_none().then(|| format!("--idempotency-key {key}")));
                let text = format!("{failure}\nIt may have taken effect. Repeat it as:\n{}", words.join(" "));
                Err(Failure::new(Exit::OutcomeUnknown, text))
            }
            Err(failure) => Err(failure),
        }
    }
}

/// A word as a shell needs it.
pub(super) fn quoted(word: &str) -> String {
    let is_plain =
        !word.is_empty() && word.chars().all(|c| c.is_ascii_alphanumeric() || "-_./:,=".contains(c));
    if is_plain { word.to_owned() } else { format!("'{}'", word.replace('\'', r"'\''")) }
}
