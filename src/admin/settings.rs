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

#[derive(clap::Subcommand)]
pub(super) enum Verb {
    /// Show the settings; `events --kind settings` shows who changed them
    Show,
    /// Change a setting
    Set {
        /// without_quorum=serve lets data nodes keep serving while the control cluster has no quorum; without_quorum=stop makes them stop
        #[arg(value_name = "KEY=VALUE", value_parser = patch)]
        setting: PatchSettingsRequest,
    },
}

/// Parses `KEY=VALUE`. Like `rebalance policy set`, it ignores case and accepts `-` for `_`.
fn patch(text: &str) -> Result<PatchSettingsRequest, String> {
    let (key, value) = pair(&text.to_lowercase())?;
    if key.trim().replace('-', "_") != WITHOUT_QUORUM {
        return Err(format!("unknown key; the only key is {WITHOUT_QUORUM}"));
    }
    let parsed = serde_json::from_value::<WithoutQuorum>(value.trim().into());
    parsed.map(Into::into).map_err(|_| format!("{value:?} is neither serve nor stop"))
}

impl Verb {
    pub(super) async fn run(self, target: &Target) -> Result<(), Failure> {
        let cluster = target.connect().await?;
        let json = match self {
            Self::Show => cluster.get::<RuntimeSettings>(PATH).await?.0,
            Self::Set { setting } => cluster.write(Method::PATCH, PATH, &setting).await?,
        };
        let value = typed::<RuntimeSettings>(&json)?.without_quorum;
        let rows = vec![vec![WITHOUT_QUORUM.to_owned(), value.to_string(), meaning(value).to_owned()]];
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
