//! `collections abandon-restore`: removes the records of a collection's unfinished restores.

use http::Method;
use ruvector_cluster_protocol::wire::{Collection, UnfinishedRestore};
use serde_json::json;

use super::options::reference;
use super::{path, path_of};
use crate::admin::connected::Connected;
use crate::admin::failure::Failure;
use crate::admin::output::View;
use crate::admin::target::Target;
use crate::admin::terminal::{Consent, note};

#[derive(clap::Args)]
pub(in crate::admin) struct Abandon {
    /// Its name, an alias or @ID
    #[arg(value_parser = reference)]
    name: String,
    #[command(flatten)]
    consent: Consent,
}

impl Abandon {
    pub(super) async fn run(self, target: &Target, cluster: &Connected) -> Result<(), Failure> {
        let (mut json, collection) = cluster.get::<Collection>(&path(&self.name)).await?;
        let name = &collection.record.name;
        if collection.unfinished_restores.is_empty() {
            cluster.skip_write();
        } else {
            for restore in &collection.unfinished_restores {
                note(&describe(restore));
            }
            self.consent.confirm(&format!(
                "{name} may lack rows. Its next backups count as whole, and replace the older ones in a series."
            ))?;
            // Another collection may have the name by now.
            let restores = format!("{}/restores", path_of(collection.record.id));
            json = cluster.write(Method::DELETE, &restores, &json!({})).await?;
        }
        target.output.print(&json, &View::done(name, &format!("{name} has no unfinished restore.")))
    }
}

pub(super) fn describe(restore: &UnfinishedRestore) -> String {
    let scope = restore.partition_hash.map(|hash| format!(" of the partition with the hash {hash}"));
    format!("A restore{} from the backup {} is unfinished.", scope.unwrap_or_default(), restore.backup)
}
