//! Stores a data node's credentials in the file `security.json` in the node's directory. The file holds the node's private key,
//! the node's certificate and the cached roster. Each update replaces the whole file.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use ruvector_cluster_security::{
    Access, Credentials, Digest, Issued, NodeKey, Roster, SecurityError, Stage, files,
};
use serde::{Deserialize, Serialize};

use crate::files::{decode_json, encode_json};

const FILE: &str = "security.json";
const FORMAT: u32 = 1;
const REMEDY: &str =
    "delete the file, run `ruvector-cluster nodes rekey` for this node, and start the node with a join token";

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
            Ok(stored) if stored.format == FORMAT => Ok(Self { path, ..stored }),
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

    pub(super) async fn write(&self) -> Result<(), SecurityError> {
        let (path, text) = (self.path.clone(), encode_json(self).map_err(SecurityError::new)?);
        tokio::task::spawn_blocking(move || files::write_private(&path, &text))
            .await
            .map_err(SecurityError::new)?
    }

    /// Reads the access file. A node that has joined tolerates a deleted file.
    pub(super) fn access(&self, path: Option<&Path>) -> Result<Option<Access>, SecurityError> {
        let Some(path) = path.filter(|path| self.current.is_none() || path.exists()) else { return Ok(None) };
        let access = Access::read(path)?;
        match &self.current {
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
        access: Option<&Path>,
    ) -> Result<Option<Credentials>, SecurityError> {
        let access = self.access(access)?;
        access.iter().for_each(|access| self.urls.clone_from(&access.urls));
        let credentials = match (&self.current, access) {
            (Some((key, issued)), _) => Credentials::of_node(key, issued)
                .map_err(|error| SecurityError::of_file(&self.path, format!("{error}: {REMEDY}")))?,
            (None, Some(access)) => {
                Credentials::of_client(&Access::new(&[], access.ca_pem, access.trust, None))?
            }
            (None, None) => return Ok(None),
        };
        self.roster.iter().for_each(|roster| credentials.set_roster(roster.clone()));
        Ok(Some(credentials))
    }
}
