//! `security`: creates and rotates the CA, shows each node's certificates, and turns the enforcement of access control on or off.

use std::path::{Path, PathBuf};

use http::Method;
use ruvector_cluster_protocol::wire::security::{
    EnforceRequest, MAX_SKEW_MS, NodeSecurityStatus, SecurityStatus,
};
use ruvector_cluster_security::{Access, Authority, SecurityDir, files, now_ms};
use serde_json::json;

use super::failure::{Exit, Failure};
use super::output::{View, time};
use super::target::Target;
use crate::engine::text::{duration, quoted};

const ROTATION: &str = "\
To rotate the CA, run these steps on a single copy of the security directory:
  1. security rotate --security-dir DIR, and copy DIR to each control node. No restart is needed.
  2. security refresh FILE... --security-dir DIR, for each access file.
  3. security rotate --finish --security-dir DIR, and copy DIR to each control node again.
  4. security status succeeds once no node trusts the old CA.";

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
    /// Update access files with the newest CA in --security-dir; their tokens are unchanged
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
}

impl Verb {
    pub(super) async fn run(self, target: &Target) -> Result<(), Failure> {
        match self {
            Self::Rotate { finish: true, anyway: false } if !authority(target)?.stage().finished => {
                check_rotated(target).await?;
            }
            Self::Refresh { anyway: false, .. } => check_rotated(target).await?,
            _ => {}
        }
        match self {
            Self::Init { out } => init(target, &out),
            Self::Status => status(target).await,
            Self::Enforce { off, anyway } => {
                let request = EnforceRequest { off, anyway };
                let json =
                    target.connect().await?.write(Method::POST, "/v1/security/enforce", &request).await?;
                let text = if off {
                    "Security is not enforced: all callers are served."
                } else {
                    "Security is enforced."
                };
                target.output.print(&json, &View::text(text))
            }
            Self::Rotate { finish: false, .. } => rotate(target),
            Self::Rotate { finish: true, .. } => {
                let stage = SecurityDir::finish_rotation(target.security_dir()?, now_ms())
                    .map_err(Failure::failed)?;
                let text = format!(
                    "The directory now has only CA {stage}. Copy it to each control node, and check `security status`."
                );
                target.output.print(&json!(stage), &View::text(&text))
            }
            Self::Refresh { files, older_ca, .. } => {
                let authority = authority(target)?;
                refresh(
                    target,
                    &authority,
                    &files,
                    if older_ca { u32::MAX } else { authority.stage().generation },
                )
            }
        }
    }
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
    let dir = target.security_dir()?;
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

async fn status(target: &Target) -> Result<(), Failure> {
    let (json, status) = target.connect().await?.get::<SecurityStatus>("/v1/security").await?;
    let newest = status.nodes.iter().filter_map(|node| Some(node.report.as_ref()?.stage)).max();
    let fault = |node: &NodeSecurityStatus| {
        let report = node.report.as_ref()?;
        let is_rotating = !report.stage.finished || Some(report.stage) != newest;
        let rotating =
            is_rotating.then_some("still trusts the old CA: see `security rotate --help` for the steps");
        let mut others = status.nodes.iter().filter_map(|other| other.report.as_ref());
        let sibling = others
            .any(|it| it.stage.generation == report.stage.generation && it.ca_sha256 != report.ca_sha256)
            .then_some("other nodes have a different CA with the same number: copy the same security directory to all control nodes");
        let skew_ms = report.clock_ms.map(|ms| ms.abs_diff(now_ms())).filter(|ms| *ms > MAX_SKEW_MS);
        let clock = skew_ms.map(|ms| {
            format!(
                "its clock differs from this machine's by {}: correct the one that is wrong",
                duration(ms)
            )
        });
        let why = report.fault.as_deref().or(clock.as_deref()).or(sibling).or(rotating)?;
        Some(format!("{} node {}: {why}", node.kind, node.id))
    };
    let state = match (status.enforced, status.findings.is_empty()) {
        (true, _) => "is enforced",
        (false, true) => {
            "is NOT enforced, and no caller would be rejected: run `ruvector-cluster security enforce`"
        }
        (false, false) => "is NOT enforced, and the callers below would be rejected",
    };
    let view = View {
        above: vec![format!("Security {state}. Trust id {}.", status.trust)],
        columns: &["NODE", "KIND", "ENFORCES", "CA", "CERTIFICATE ENDS"],
        wide_columns: &["ROSTER", "CA KEY"],
        rows: status.nodes.iter().map(row).collect(),
        below: status.nodes.iter().filter_map(fault).chain(status.findings).collect(),
    };
    target.output.print(&json, &view)?;
    match status.nodes.iter().filter(|node| node.report.is_none() || fault(node).is_some()).count() {
        0 => Ok(()),
        count => Err(Failure::new(Exit::Unhealthy, format!("nodes that need attention: {count}"))),
    }
}

fn row(node: &NodeSecurityStatus) -> Vec<String> {
    let cells = node.report.as_ref().map_or(["-"; 5].map(str::to_owned), |report| {
        [
            if report.enforced { "yes" } else { "no" }.to_owned(),
            report.stage.to_string(),
            report.certificates.iter().map(|end| end.expires_at).min().map(time).unwrap_or_default(),
            report.roster_revision.to_string(),
            String::from(report.ca_sha256)[..12].to_owned(),
        ]
    });
    [node.id.to_string(), node.kind.clone()].into_iter().chain(cells).collect()
}

fn authority(target: &Target) -> Result<Authority, Failure> {
    Ok(SecurityDir::read(target.security_dir()?, now_ms())?.authority)
}

/// Fails during a rotation until every node has a certificate of the new CA. A caller that trusts only the new CA would reject
/// the other nodes.
async fn check_rotated(target: &Target) -> Result<(), Failure> {
    let authority = authority(target)?;
    let (_, status) = target.connect().await?.get::<SecurityStatus>("/v1/security").await?;
    let is_behind = |node: &&NodeSecurityStatus| {
        node.report.as_ref().is_none_or(|report| report.ca_sha256 != authority.sha256())
    };
    let behind: Vec<&str> = status.nodes.iter().filter(is_behind).map(|node| node.id.as_str()).collect();
    // After `--finish`, a response from the control nodes is enough: the file may be for a node that missed the rotation.
    if behind.is_empty() || authority.stage().finished {
        return Ok(());
    }
    let text = format!(
        "nothing was changed, because these nodes don't have the new CA of this directory yet: {}\nCopy the directory to each control \
         node (rotate only one copy), start or remove nodes that are down, and retry in a few seconds.\n\
         `ruvector-cluster security status` lists nodes that can't save their files. Use --anyway to proceed without them.",
        behind.join(", ")
    );
    Err(Failure::new(Exit::Unhealthy, text))
}

/// Writes the directory's CA into the access files. Rejects files whose CA generation is above `max_generation`.
fn refresh(
    target: &Target,
    authority: &Authority,
    paths: &[PathBuf],
    max_generation: u32,
) -> Result<(), Failure> {
    let mut texts = Vec::new();
    for path in paths {
        let mut access = Access::read_file(path)?;
        let refuse = |why| Err(Failure::failed(format!("{}: {why}; nothing was changed", path.display())));
        if access.trust != *authority.trust() {
            return refuse("belongs to another cluster: pass that cluster's --security-dir");
        }
        if access.generation() > Some(max_generation) {
            return refuse(
                "has a newer CA than the directory: pass the current --security-dir, or --older-ca if that CA was abandoned",
            );
        }
        access.ca_pem = authority.ca_pem();
        texts.push(access.to_json());
    }
    paths
        .iter()
        .zip(texts)
        .try_for_each(|(path, text)| files::write_private(path, &text))
        .map_err(Failure::failed)?;
    let names: Vec<String> = paths.iter().map(|path| path.display().to_string()).collect();
    let rows =
        names.iter().map(|name| vec![name.clone(), authority.stage().generation.to_string()]).collect();
    target
        .output
        .print(&json!({ "files": names }), &View { columns: &["FILE", "CA"], rows, ..View::default() })
}
