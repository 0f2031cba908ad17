//! Stores a data node's credentials in the file `security.json` in the node's directory. The file holds the node's private key,
//! the node's certificate and the cached roster. Each update replaces the whole file. A key and a certificate of an external CA
//! stay in their own files.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_security::{
    Access, CaPhase, Credentials, Digest, Expected, GossipKey, Issued, NodeKey, NodeKind, Roster,
    SecurityError, Stage, Trust, files, now_ms,
};
use serde::{Deserialize, Serialize};

use super::SecurityConfig;
use crate::files::{decode_json, encode_json};

const FILE: &str = "security.json";
const FORMAT: u32 = 1;
/// The format of a file with a `domain`. 0.1.17 refuses it, and would otherwise start the node without security.
const FORMAT_WITH_DOMAIN: u32 = 2;
const REMEDY: &str = "delete the file, run `ruvector-cluster nodes rekey` for this node, and start the node with a join token; \
     with --trust, only delete the file";

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Stored {
    #[serde(skip)]
    path: PathBuf,
    format: u32,
    /// The control nodes of the last access file.
    pub(super) urls: Vec<String>,
    /// The signed key, with its certificate.
    pub(super) current: Option<(NodeKey, Issued)>,
    /// The key to be signed using a join token. The cluster may already have recorded it.
    pub(super) next_key: Option<NodeKey>,
    pub(super) roster: Option<Arc<Roster>>,
    /// The cluster's domain, once the node depends on its certificate of an external CA.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    domain: Option<Trust>,
    /// The gossip key that the leader has generated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) gossip_key: Option<GossipKey>,
}

impl Stored {
    /// Reads the file in `dir`, or returns an empty state if there is none.
    pub(super) fn read(dir: &Path) -> Result<Self, SecurityError> {
        let path = dir.join(FILE);
        if !path.try_exists().map_err(|error| SecurityError::of_file(&path, error))? {
            return Ok(Self { path, format: FORMAT, ..Self::default() });
        }
        let text = match files::read_private(&path) {
            // Bytes that are not text are damage too, and get the same remedy below.
            Err(_) if std::fs::read(&path).is_ok_and(|bytes| str::from_utf8(&bytes).is_err()) => {
                String::new()
            }
            read => read?,
        };
        match decode_json::<Self>(text.as_bytes()) {
            Ok(stored) if matches!(stored.format, FORMAT | FORMAT_WITH_DOMAIN) => Ok(Self { path, ..stored }),
            // serde's error could quote the key.
            Ok(_) | Err(_) => Err(SecurityError::of_file(
                &path,
                format!("is damaged, or was written by a newer version: {REMEDY}"),
            )),
        }
    }

    /// Returns the rotation stage and the CA of the current certificate.
    pub(super) fn ca(&self) -> Option<(Stage, Digest)> {
        self.current.as_ref().map(|(_, issued)| (issued.stage, issued.ca_sha256))
    }

    /// Returns whether the node has ever been accepted by a secure cluster.
    pub(super) fn has_identity(&self) -> bool {
        self.current.is_some() || self.domain.is_some()
    }

    fn phase(&self) -> CaPhase {
        self.roster.as_ref().map(|roster| roster.phase).unwrap_or_default()
    }

    /// Returns whether the node calls the control nodes as a node of the built-in CA. Only then do they sign its key.
    pub(super) fn uses_built_in_ca(&self, config: &SecurityConfig) -> bool {
        config.certificates.is_none() || (self.current.is_some() && self.phase().is_built_in())
    }

    /// Records which certificates the node needs under its roster. Returns whether that has changed.
    pub(super) fn follow_phase(&mut self, config: &SecurityConfig) -> bool {
        let domain = if self.uses_built_in_ca(config) { None } else { config.domain().cloned() };
        let is_retired = domain.is_some() && self.phase() == CaPhase::External;
        let has_changed = domain != self.domain || (is_retired && self.current.is_some());
        if is_retired {
            self.current = None;
            self.next_key = None;
        }
        self.format = if domain.is_some() { FORMAT_WITH_DOMAIN } else { FORMAT };
        self.domain = domain;
        has_changed
    }

    pub(super) async fn write(&self) -> Result<(), SecurityError> {
        let (path, text) = (self.path.clone(), encode_json(self).map_err(SecurityError::new)?);
        tokio::task::spawn_blocking(move || files::write_private(&path, &text))
            .await
            .map_err(SecurityError::new)?
    }

    /// Reads the access file. A node that has joined tolerates a deleted file.
    pub(super) fn access(&self, config: &SecurityConfig) -> Result<Option<Access>, SecurityError> {
        let path = config.access.as_deref();
        let Some(path) = path.filter(|path| self.current.is_none() || path.exists()) else { return Ok(None) };
        let access = Access::read(path)?;
        match &self.current {
            // The file was refreshed for a move that this node has yet to learn of.
            Some(_) if config.domain() == Some(&access.trust) => Ok(Some(access)),
            Some(_) if access.trust.is_domain() => Err(SecurityError::of_file(
                path,
                format!(
                    "belongs to a cluster with an external CA: start this node with --trust {}, --ca-file, --cert-file and --key-file",
                    access.trust
                ),
            )),
            Some((_, issued)) if issued.trust != access.trust => Err(SecurityError::of_file(
                path,
                format!(
                    "belongs to another cluster (trust {}) than this node (trust {}): use this node's own access file, or delete {} to \
                     join the other cluster",
                    access.trust,
                    issued.trust,
                    self.path.display()
                ),
            )),
            Some(_) | None => Ok(Some(access)),
        }
    }

    /// Returns the initial credentials. They hold no token, since only the join request carries one.
    pub(super) fn credentials(
        &mut self,
        config: &SecurityConfig,
        node: &NodeId,
    ) -> Result<Option<Credentials>, SecurityError> {
        self.check_domain(config)?;
        let expected = Expected::Node(NodeKind::Data, node.as_str());
        let external =
            config.certificates.as_ref().map(|files| files.read(expected, now_ms())).transpose()?;
        // Under an external CA, an access file can only list the control nodes.
        let access = if self.uses_built_in_ca(config) {
            self.access(config)?
        } else {
            self.access(config).ok().flatten()
        };
        access.iter().for_each(|access| self.urls.clone_from(&access.urls));
        let credentials = match (&self.current, external, access) {
            (Some((key, issued)), external, _) => {
                let credentials = Credentials::of_node(key, issued)
                    .map_err(|error| SecurityError::of_file(&self.path, format!("{error}: {REMEDY}")))?;
                if let Some(external) = external {
                    credentials.install_external(external);
                }
                credentials
            }
            (None, Some(external), _) => Credentials::of_external(external),
            (None, None, Some(access)) => {
                let access = Access::new(&[], access.ca_pem, access.trust, None);
                let credentials = Credentials::of_client(&access)?;
                // This refuses a domain, whose cluster would never sign the node's key.
                credentials.trust(&access.trust, &access.ca_pem)?;
                credentials
            }
            (None, None, None) => return Ok(None),
        };
        self.roster.iter().for_each(|roster| credentials.set_roster(roster.clone()));
        self.gossip_key.iter().for_each(|key| credentials.set_gossip_key(key.clone()));
        Ok(Some(credentials))
    }

    /// Refuses a start without the certificate that the node depends on.
    fn check_domain(&self, config: &SecurityConfig) -> Result<(), SecurityError> {
        match &self.domain {
            Some(domain) if config.domain() != Some(domain) => Err(SecurityError::of_file(
                &self.path,
                format!(
                    "this node belongs to a cluster with an external CA: start it with --trust {domain}, --ca-file, --cert-file \
                     and --key-file, or delete this file if the cluster no longer has that domain"
                ),
            )),
            Some(_) | None => Ok(()),
        }
    }
}
