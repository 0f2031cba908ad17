//! `tokens`: creates, lists and revokes access tokens.

use std::io::{self, Write};

use http::Method;
use rustix::fs::{FileType, Mode, fchmod, fstat};
use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::security::{CreateTokenRequest, SecurityStatus, TokenInfo};
use ruvector_cluster_security::{Access, Role, Token, now_ms};

use super::failure::{Exit, Failure};
use super::output::{View, time};
use super::target::Target;
use super::{caveats, revocation, security};
use crate::config::parse_duration_ms;

#[derive(clap::Subcommand)]
pub(super) enum Verb {
    /// Create a token, and print an access file that contains it; the token can't be shown again
    #[command(after_help = "\
Examples:
  ruvector-cluster tokens create app --role writer --expires 90d --access sec/admin.json > app.json
  ruvector-cluster tokens create admin2 --role admin --security-dir sec/control > admin2.json   # if the admin token is lost")]
    Create {
        /// The token's name in events and logs: 1 to 64 characters from A-Z a-z 0-9 . _ -
        name: String,
        /// join (new data nodes), reader, writer (also writes vectors), operator (also drains nodes and moves shards), manager (an
        /// operator that also changes settings and collections) or admin
        #[arg(long)]
        role: Role,
        /// The token's lifetime, such as 24h or 90d [default: until it is revoked]
        #[arg(long, value_name = "DURATION", value_parser = parse_duration_ms)]
        expires: Option<u64>,
        /// Limit a reader or a writer to these collections or aliases; 'team-*' stands for all names that begin so
        #[arg(long, value_name = "NAMES", value_delimiter = ',')]
        collections: Option<Vec<String>>,
    },
    /// List the tokens
    List,
    /// Revoke a token, and wait until each data node knows; without an admin token, creating one requires --security-dir
    /// or --cert-file
    Revoke {
        /// The token's name
        name: String,
        /// How long to wait for the data nodes; then names those that may still accept the token, and exits with code 3
        #[arg(long, value_name = "DURATION", value_parser = parse_duration_ms, default_value = "15s")]
        timeout: u64,
    },
}

/// A response that lists tokens. All tokens of a cluster fit on one page.
#[derive(serde::Deserialize)]
pub(super) struct Tokens {
    #[serde(default)]
    pub(super) tokens: Vec<TokenInfo>,
}

impl Verb {
    pub(super) async fn run(self, target: &Target) -> Result<(), Failure> {
        // Not checked by clap, whose error would quote a token that was pasted in place of its name.
        if let Self::Create { name, .. } | Self::Revoke { name, .. } = &self {
            NodeId::new(name).map_err(|_| {
                Failure::new(Exit::Usage, "a token name must be 1 to 64 characters from A-Z a-z 0-9 . _ -")
            })?;
        }
        let cluster = target.connect().await?;
        match self {
            Self::Create { name, role, expires, collections } => {
                let ((_, status), token) =
                    (cluster.get::<SecurityStatus>("/v1/security").await?, Token::generate()?);
                if status.trust.is_domain() {
                    security::check_roots(&status)?;
                } else {
                    check_one_ca(&status)?;
                }
                let again = format!("run `ruvector-cluster tokens revoke {name}`, and create it again");
                let request = CreateTokenRequest {
                    name,
                    role,
                    sha256: token.digest(),
                    expires_in_ms: expires,
                    collections,
                };
                cluster.write(Method::POST, "/v1/tokens", &request).await.map_err(|failure| match failure
                    .exit
                {
                    // Repeating the command would generate a different token.
                    Exit::OutcomeUnknown => Failure::new(
                        failure.exit,
                        format!("no response was received, so the token may have been created: {again}"),
                    ),
                    _ => failure,
                })?;
                if let Some(patterns) = &request.collections {
                    caveats::note_unmatched(&cluster, patterns).await;
                }
                print_secret(&Access::new(&cluster.urls, status.ca_pem, status.trust, Some(token)).to_json())
                    .map_err(|error| Failure::failed(format!("cannot print the token ({error}): {again}")))
            }
            Self::List => {
                let (json, tokens) = cluster.get::<Tokens>("/v1/tokens").await?;
                target.output.print(&json, &tokens.view())
            }
            Self::Revoke { name, timeout } => revocation::revoke(target, &cluster, &name, timeout).await,
        }
    }
}

impl Tokens {
    pub(super) fn view(&self) -> View {
        let has_scopes = self.tokens.iter().any(|token| token.collections.is_some());
        let row = |token: &TokenInfo| {
            let end = match token.expires_at {
                Some(end) if end.timestamp_millis().unsigned_abs() <= now_ms() => {
                    format!("{} (expired)", time(end))
                }
                Some(end) => time(end),
                None => "never".to_owned(),
            };
            let scope = has_scopes
                .then(|| token.collections.as_ref().map_or("all".to_owned(), |names| names.join(",")));
            [token.name.clone(), token.granted_role().to_string(), end].into_iter().chain(scope).collect()
        };
        View {
            columns: if has_scopes {
                &["NAME", "ROLE", "EXPIRES", "COLLECTIONS"]
            } else {
                &["NAME", "ROLE", "EXPIRES"]
            },
            rows: self.tokens.iter().map(row).collect(),
            ..View::default()
        }
    }
}

/// Fails if the nodes have different CAs. The new access file has only the leader's CA, so its holder might reject the other
/// nodes.
fn check_one_ca(status: &SecurityStatus) -> Result<(), Failure> {
    let mut signers = status.nodes.iter().filter_map(|node| Some(node.report.as_ref()?.ca_sha256));
    if signers.next().is_some_and(|first| signers.any(|other| other != first)) {
        let text = "no token was created, because the nodes have different CAs: copy the rotated security directory to each control node, \
                    and retry in a few seconds";
        return Err(Failure::new(Exit::Unhealthy, text));
    }
    Ok(())
}

/// Prints a secret. If stdout is a world-readable file, as the shell creates for `>`, first restricts it to its owner.
fn print_secret(text: &str) -> io::Result<()> {
    let mut stdout = io::stdout();
    let stat = fstat(&stdout)?;
    if FileType::from_raw_mode(stat.st_mode).is_file()
        && Mode::from_raw_mode(stat.st_mode).contains(Mode::ROTH)
    {
        // Some file systems have no modes.
        fchmod(&stdout, Mode::RUSR | Mode::WUSR).ok();
    }
    stdout.write_all(text.as_bytes())?;
    stdout.flush()
}
