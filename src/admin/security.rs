//! `security`: creates and rotates the built-in CA, manages the certificates of an external one, shows each node's certificates,
//! and turns the enforcement of access control on or off.

mod access_files;
mod certificates;
mod status;

use std::path::{Path, PathBuf};

use http::Method;
use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::security::{
    DenyRequest, EnforceRequest, MoveRequest, ReadmitRequest, SecurityStatus,
};
use ruvector_cluster_security::{Authority, CertificateSummary, NodeKind, SecurityDir, files, now_ms};
use serde::Serialize;
use serde_json::json;

use super::failure::{Exit, Failure};
use super::output::View;
use super::target::Target;
use crate::engine::text::quoted;
pub(super) use access_files::check_roots;
use access_files::{check_rotated, refresh_ca, refresh_roots};
use certificates::Tool;

const ROTATION: &str = "\
To rotate the CA, run these steps on a single copy of the security directory:
  1. security rotate --security-dir DIR, and copy DIR to each control node. No restart is needed.
  2. security refresh FILE... --security-dir DIR, for each access file.
  3. security rotate --finish --security-dir DIR, and copy DIR to each control node again.
  4. security status succeeds once no node trusts the old CA.";

const MOVE: &str = "\
To move from the built-in CA to your own:
  1. Run `cluster upgrade`.
  2. Restart the control nodes, then the data nodes, adding --trust, --ca-file, --cert-file and --key-file.
  3. Run `security move`.
  4. Run `security refresh FILE...` on all access files, and hand them out. Their tokens stay.
  5. Run `security move --finish`. Access files that were not refreshed stop working.";

#[derive(clap::Subcommand)]
pub(super) enum Verb {
    /// Create a CA, and the access files join.json and admin.json for the control nodes in --url
    Init {
        /// The output directory; existing files are never overwritten
        #[arg(long, value_name = "DIR")]
        out: PathBuf,
    },
    /// Show each node's certificates, and the callers that were or would have been rejected in the last minute
    Status,
    /// Start rejecting callers that lack TLS or the required role
    Enforce {
        /// Stop enforcing: serve callers that lack TLS or the required role, and log them
        #[arg(long)]
        off: bool,
        /// Enforce even if `security status` reports problems; a node that misses the change stays open until it reaches the leader
        #[arg(long, conflicts_with = "off")]
        anyway: bool,
    },
    /// Add a new CA to --security-dir, or drop the old one
    #[command(after_help = ROTATION)]
    Rotate {
        /// Drop the old CA; access files that were not refreshed stop working
        #[arg(long)]
        finish: bool,
        /// Don't check that all nodes have the new CA
        #[arg(long, requires = "finish")]
        anyway: bool,
    },
    /// Update access files with the newest CA in --security-dir, or with the roots of your own CA; their tokens are unchanged
    #[command(after_help = ROTATION)]
    Refresh {
        /// The access files
        #[arg(required = true, value_name = "FILE")]
        files: Vec<PathBuf>,
        /// Don't check that all nodes have the new CA
        #[arg(long)]
        anyway: bool,
        /// Replace a file's CA even if it is newer than the directory's; use this after an abandoned rotation
        #[arg(long)]
        older_ca: bool,
    },
    /// Print what to ask your own CA for, to get a node's certificate; needs --trust
    Request {
        /// control or data
        kind: NodeKind,
        /// The node's id: one lower-case DNS label
        id: String,
        /// The tool that makes the request
        #[arg(long = "for", value_name = "TOOL", value_enum, ignore_case = true, default_value_t = Tool::Openssl)]
        tool: Tool,
    },
    /// Check a node's certificate from your own CA, its key and the roots, offline
    Check {
        /// The three files in any order, or a directory with tls.crt, tls.key, and ca.pem or ca.crt [default: those of --ca-file,
        /// --cert-file and --key-file]
        #[arg(value_name = "FILE")]
        files: Vec<PathBuf>,
    },
    /// Move the cluster from the built-in CA to your own
    #[command(after_help = MOVE)]
    Move {
        /// Stop accepting the built-in CA
        #[arg(long)]
        finish: bool,
        /// Proceed even if that locks out a silent node, or a client with an old access file
        #[arg(long)]
        anyway: bool,
    },
    /// Refuse the key of a leaked certificate from your own CA, until that certificate expires
    Deny {
        /// The certificate (PEM); a private key in the file is not sent
        #[arg(value_name = "CERT")]
        certificate: PathBuf,
        /// Deny it even if a control node uses it
        #[arg(long)]
        anyway: bool,
    },
    /// Accept the certificates of a removed node again
    Readmit {
        /// control or data
        kind: NodeKind,
        /// The node's id
        id: NodeId,
    },
    /// Replace the key that encrypts gossip, in a cluster with your own CA
    ReplaceGossipKey,
}

impl Verb {
    pub(super) async fn run(self, target: &Target) -> Result<(), Failure> {
        match self {
            Self::Init { out } => init(target, &out),
            Self::Status => status::run(target).await,
            Self::Enforce { off, anyway } => {
                let text = if off {
                    "Security is not enforced: all callers are served."
                } else {
                    "Security is enforced."
                };
                post(target, "/v1/security/enforce", &EnforceRequest { off, anyway }, text).await
            }
            Self::Rotate { finish: false, .. } => rotate(target),
            Self::Rotate { finish: true, anyway } => {
                let dir = rotated_dir(target)?;
                if !anyway && !authority(target)?.stage().finished {
                    check_rotated(&authority(target)?, &fetch_status(target).await?)?;
                }
                let stage = SecurityDir::finish_rotation(dir, now_ms()).map_err(Failure::failed)?;
                let text = format!(
                    "The directory now has only CA {stage}. Copy it to each control node, and check `security status`."
                );
                target.output.print(&json!(stage), &View::text(&text))
            }
            Self::Refresh { files, anyway, older_ca } => {
                let is_offline = anyway && target.trust.is_none() && target.security_dir().is_ok();
                let status = if is_offline { None } else { Some(fetch_status(target).await?) };
                if let Some(status) = &status
                    && status.trust.is_domain()
                {
                    if !anyway {
                        check_roots(status)?;
                    }
                    return refresh_roots(target, status, &files);
                }
                let authority = authority(target)?;
                if !anyway && let Some(status) = &status {
                    check_rotated(&authority, status)?;
                }
                let max_generation = if older_ca { u32::MAX } else { authority.stage().generation };
                refresh_ca(target, &authority, &files, max_generation)
            }
            Self::Request { kind, id, tool } => certificates::request(target, kind, &id, tool),
            Self::Check { files } => certificates::check(target, &files),
            Self::Move { finish, anyway } => move_ca(target, MoveRequest { finish, anyway }).await,
            Self::Deny { certificate, anyway } => {
                let summary = summary_of(&certificate)?;
                deny(target, &summary.subject, &DenyRequest { certificate_pem: summary.pem, anyway }).await
            }
            Self::Readmit { kind, id } => {
                let text = format!("The certificates of {kind} node {id} are accepted again.");
                post(target, "/v1/security/readmit", &ReadmitRequest { kind, id }, &text).await
            }
            Self::ReplaceGossipKey => {
                let text = "The leader replaces the gossip key. Gossip pauses until the nodes have fetched the new one.";
                post(target, "/v1/security/gossip-key", &json!({}), text).await
            }
        }
    }
}

/// Sends a change, and prints `text` once it is committed.
async fn post(target: &Target, path: &str, request: &impl Serialize, text: &str) -> Result<(), Failure> {
    let json = target.connect().await?.write(Method::POST, path, request).await?;
    target.output.print(&json, &View::text(text))
}

async fn fetch_status(target: &Target) -> Result<SecurityStatus, Failure> {
    let (_, status) = target.connect().await?.get("/v1/security").await?;
    Ok(status)
}

fn init(target: &Target, out: &Path) -> Result<(), Failure> {
    let addresses = target.addresses(None)?;
    let made = SecurityDir::init(out, &addresses, now_ms()).map_err(Failure::failed)?;
    let paths =
        ["control", "join.json", "admin.json"].map(|name| out.join(name).to_string_lossy().into_owned());
    let [control, join, admin] = paths.each_ref().map(|path| quoted(path));
    let uses = [
        ("control nodes only", format!("ruvector-cluster server ... --security-dir {control}")),
        ("new data nodes, for 24 h", format!("vector-node ... --access {join}")),
        ("the administrator", format!("ruvector-cluster security status --access {admin}")),
    ];
    let trust = made.authority.trust();
    let view = View {
        columns: &["FILE", "FOR", "USE"],
        rows: paths
            .iter()
            .zip(uses)
            .map(|(path, (who, how))| vec![path.clone(), who.to_owned(), how])
            .collect(),
        ..View::text(&format!(
            "Created a CA with trust id {trust}, for the control nodes at {}.",
            addresses.join(", ")
        ))
    };
    target.output.print(&json!({ "trust": trust, "files": paths }), &view)
}

/// Begins a CA rotation. Leaves the directory unchanged if one has already begun, so that the command can be repeated.
fn rotate(target: &Target) -> Result<(), Failure> {
    let dir = rotated_dir(target)?;
    let (stage, text) = match SecurityDir::rotate(dir, now_ms()) {
        Ok(stage) => (stage, "now. Next, copy it to each control node (step 1)"),
        Err(error) => {
            let stage = SecurityDir::read(dir, now_ms()).ok().map(|dir| dir.authority.stage());
            let stage = stage.filter(|stage| !stage.finished).ok_or_else(|| Failure::failed(error))?;
            (stage, "already, so nothing was changed. Finish this rotation before you start another")
        }
    };
    let text = format!("The directory has CA {} {text}.\n{ROTATION}", stage.generation);
    target.output.print(&json!(stage), &View::text(&text))
}

/// Returns the directory whose CA is rotated.
fn rotated_dir(target: &Target) -> Result<&Path, Failure> {
    let external =
        "If your own CA issues the certificates, rotation is the issuer's job: the nodes reload their files.";
    if target.trust.is_some() {
        return Err(Failure::new(
            Exit::Usage,
            format!("only the built-in CA is rotated by this command\n{external}"),
        ));
    }
    target.security_dir().map_err(|missing| Failure::new(Exit::Usage, format!("{missing}\n{external}")))
}

fn authority(target: &Target) -> Result<Authority, Failure> {
    Ok(SecurityDir::read(target.security_dir()?, now_ms())?.authority)
}

async fn move_ca(target: &Target, request: MoveRequest) -> Result<(), Failure> {
    let text = if request.finish {
        "The cluster now uses only your CA.\n\
         Remove --security-dir from the control nodes' settings, and replace the data nodes' --access by --coordinators.\n\
         Then save a new snapshot, and destroy all copies of ca.key."
    } else {
        "The nodes now call each other with your CA's certificates, and still serve clients of the built-in CA.\n\
         Next, run `security refresh FILE...` on all access files, hand them out, and run `security move --finish`."
    };
    post(target, "/v1/security/move", &request, text).await
}

async fn deny(target: &Target, subject: &str, request: &DenyRequest) -> Result<(), Failure> {
    let text = format!(
        "The key of {subject} is denied, and nodes close its connections within seconds. Its holder needs a new key."
    );
    post(target, "/v1/security/deny", request, &text).await
}

fn summary_of(path: &Path) -> Result<CertificateSummary, Failure> {
    let text = files::read(path).map_err(Failure::failed)?;
    CertificateSummary::of_pem(&text).map_err(|why| Failure::failed(format!("{}: {why}", path.display())))
}
