//! `settings`: shows and changes the cluster settings that are not fixed at bootstrap.

use http::Method;
use ruvector_cluster_protocol::wire::{PatchSettingsRequest, RuntimeSettings, WithoutQuorum};

use super::connected::typed;
use super::failure::Failure;
use super::output::View;
use super::rebalance::pair;
use super::target::Target;

const PATH: &str = "/v1/settings";
const WITHOUT_QUORUM: &str = "without_quorum";
const REPLICATION_FACTOR: &str = "replication_factor";

#[derive(clap::Subcommand)]
pub(super) enum Verb {
    /// Show the settings; `events --kind settings` shows who changed them
    Show,
    /// Change a setting
    Set {
        /// replication_factor=N adds or removes copies until each shard has N (1 to 7);
        /// without_quorum=serve lets data nodes keep serving while the control cluster has no quorum; without_quorum=stop makes them stop
        #[arg(value_name = "KEY=VALUE", value_parser = patch)]
        setting: PatchSettingsRequest,
    },
}

/// Parses `KEY=VALUE`. Like `rebalance policy set`, it ignores case and accepts `-` for `_`.
fn patch(text: &str) -> Result<PatchSettingsRequest, String> {
    let (key, value) = pair(&text.to_lowercase())?;
    match key.trim().replace('-', "_").as_str() {
        WITHOUT_QUORUM => {
            let parsed = serde_json::from_value::<WithoutQuorum>(value.trim().into());
            parsed.map(Into::into).map_err(|_| format!("{value:?} is neither serve nor stop"))
        }
        REPLICATION_FACTOR => {
            let factor = value.trim().parse().map_err(|_| format!("{value:?} is not a number of copies"))?;
            Ok(PatchSettingsRequest::default().with_replication_factor(factor))
        }
        _ => Err(format!("unknown key; the keys are {WITHOUT_QUORUM} and {REPLICATION_FACTOR}")),
    }
}

impl Verb {
    pub(super) async fn run(self, target: &Target) -> Result<(), Failure> {
        let cluster = target.connect().await?;
        let json = match self {
            Self::Show => cluster.get::<RuntimeSettings>(PATH).await?.0,
            Self::Set { setting } => cluster.write(Method::PATCH, PATH, &setting).await?,
        };
        let RuntimeSettings { without_quorum, replication_factor, .. } = typed(&json)?;
        let row = |key: &str, value: String, meaning: &str| vec![key.to_owned(), value, meaning.to_owned()];
        let mut rows = vec![row(WITHOUT_QUORUM, without_quorum.to_string(), meaning(without_quorum))];
        let copies =
            "copies of each shard; after a change, `status` shows the migrations that add or remove them";
        rows.extend(replication_factor.map(|factor| row(REPLICATION_FACTOR, factor.to_string(), copies)));
        target.output.print(&json, &View { columns: &["KEY", "VALUE", "MEANING"], rows, ..View::default() })
    }
}

fn meaning(value: WithoutQuorum) -> &'static str {
    if value == WithoutQuorum::Serve {
        "data nodes keep serving while the control cluster has no quorum; older builds stop"
    } else {
        "data nodes stop serving while the control cluster has no quorum"
    }
}
