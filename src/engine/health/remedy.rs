//! The admin commands that health recommends.

use std::fmt;

use ruvector_cluster_protocol::ids::{CollectionId, MigrationId, NodeId, Revision, ShardId};
use serde::{Deserialize, Serialize};

use crate::engine::metadata::ShardRef;
use crate::engine::metadata::set_scope::SetScope;
use crate::engine::text::{MAX_NAMED, quoted};

/// A command that fixes a problem, or shows more about it. `Display` writes its arguments.
///
/// Control nodes send each other these values. A build that can't read one uses the command's text.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Remedy {
    WaitUntilHealthy,
    ShowHealth,
    ResumeCluster,
    PreviewResume,
    FinishUpgrade,
    ExplainRestore,
    SaveSurvivor,
    TransferLeader,
    ListMembers,
    ListNodes,
    ListNodesWide,
    RemoveDeadNodes,
    ResumeRebalancing,
    EnableBalancing,
    ClearBalanceWindow,
    RaiseWatermark,
    ServeWithoutQuorum,
    ListShards,
    ListUnavailableShards,
    ListSplittingShards,
    ListActiveMigrations,
    ListCollections,
    ListDroppedCollections,
    ListDamageEvents,
    ShowSecurity,
    RotateCa,
    FinishRotation,
    EnforceSecurity,
    MoveCa,
    FinishMove,
    /// Has the id of the other cluster.
    Adopt(String),
    /// The revision makes the token's name unique.
    CreateJoinToken(Revision),
    DemoteVoter(NodeId),
    RemoveMember(NodeId),
    ReplaceVoter {
        voter: NodeId,
        spare: NodeId,
    },
    ShowNode(NodeId),
    Rekey(NodeId),
    ReadmitDataNode(NodeId),
    SetLocation {
        node: NodeId,
        zone: Option<String>,
        rack: Option<String>,
    },
    Drain(Vec<NodeId>),
    Undrain(Vec<NodeId>),
    EndMaintenance(NodeId),
    EndMaintenances(Vec<NodeId>),
    EndMaintenanceIn(SetScope),
    RaiseCapacity(NodeId),
    RemoveNodes(Vec<NodeId>),
    ListShardsOf(CollectionId),
    ShowShard(ShardRef),
    ExplainShard(ShardRef),
    SplitShard(ShardId),
    VerifyShard(ShardId),
    RestoreDisplaced,
    ShowMigration(MigrationId),
    /// Has the result of [`super::collections::argument`].
    ShowCollection(String),
    /// Has the same.
    RemoveRules(String),
    /// A whole command from another build, or none if it is empty.
    Verbatim(String),
}

impl Remedy {
    /// Returns the command for a shell.
    pub(crate) fn command(&self) -> String {
        match self {
            Self::Verbatim(command) => command.clone(),
            _ => format!("ruvector-cluster {self}"),
        }
    }

    /// Returns the command for a place that omits the advice, such as an alert. Only the advice says when an irreversible
    /// command is right, so this leads to the advice instead.
    pub(crate) fn command_without_advice(&self) -> String {
        if self.is_irreversible() { Self::ShowHealth.command() } else { self.command() }
    }

    /// Whether no other command undoes it, or it locks callers out until one does.
    #[rustfmt::skip]
    fn is_irreversible(&self) -> bool {
        match self {
            Self::RemoveMember(_) | Self::ReplaceVoter { .. } | Self::RemoveNodes(_) | Self::RemoveDeadNodes
            | Self::Adopt(_) | Self::ResumeCluster | Self::FinishUpgrade | Self::RotateCa | Self::FinishRotation
            | Self::EnforceSecurity | Self::Rekey(_) | Self::SplitShard(_) | Self::RestoreDisplaced
            | Self::RemoveRules(_) | Self::MoveCa | Self::FinishMove | Self::ReadmitDataNode(_) => true,
            // Another build's command may do anything.
            Self::Verbatim(_) => true,
            // These only show or save something.
            Self::WaitUntilHealthy | Self::ShowHealth | Self::PreviewResume | Self::ExplainRestore
            | Self::SaveSurvivor | Self::ListMembers | Self::ListNodes | Self::ListNodesWide | Self::ListShards
            | Self::ListUnavailableShards | Self::ListSplittingShards | Self::ListActiveMigrations
            | Self::ListCollections | Self::ListDroppedCollections | Self::ListDamageEvents | Self::ShowSecurity
            | Self::ShowNode(_) | Self::ListShardsOf(_) | Self::ShowShard(_) | Self::ExplainShard(_)
            | Self::VerifyShard(_) | Self::ShowMigration(_) | Self::ShowCollection(_) => false,
            // Another command undoes these.
            Self::TransferLeader | Self::DemoteVoter(_) | Self::ResumeRebalancing | Self::EnableBalancing
            | Self::ClearBalanceWindow | Self::RaiseWatermark | Self::ServeWithoutQuorum | Self::CreateJoinToken(_)
            | Self::SetLocation { .. } | Self::Drain(_) | Self::Undrain(_) | Self::EndMaintenance(_)
            | Self::EndMaintenances(_) | Self::EndMaintenanceIn(_) | Self::RaiseCapacity(_) => false,
        }
    }

    /// Whether a suspended cluster would refuse the command, or let it wait in vain.
    pub(super) fn needs_resume(&self) -> bool {
        matches!(
            self,
            Self::WaitUntilHealthy
                | Self::Drain(_)
                | Self::RemoveNodes(_)
                | Self::RemoveDeadNodes
                | Self::VerifyShard(_)
                | Self::RestoreDisplaced
        )
    }
}

impl fmt::Display for Remedy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::WaitUntilHealthy => f.write_str("health --wait healthy"),
            Self::ShowHealth => f.write_str("health"),
            Self::ResumeCluster => f.write_str("cluster resume"),
            Self::PreviewResume => f.write_str("cluster resume --dry-run"),
            Self::FinishUpgrade => f.write_str("cluster upgrade"),
            Self::ExplainRestore => f.write_str("snapshot restore --help"),
            Self::SaveSurvivor => f.write_str("snapshot save survivor.snapshot --stale"),
            Self::TransferLeader => f.write_str("leader transfer"),
            Self::ListMembers => f.write_str("members list"),
            Self::ListNodes => f.write_str("nodes list"),
            Self::ListNodesWide => f.write_str("nodes list -o wide"),
            Self::RemoveDeadNodes => f.write_str("nodes remove --dead"),
            Self::ResumeRebalancing => f.write_str("rebalance resume"),
            Self::EnableBalancing => f.write_str("rebalance policy set enabled=true"),
            Self::ClearBalanceWindow => f.write_str("settings set balance_window=off"),
            Self::RaiseWatermark => f.write_str("rebalance policy set disk_watermark=0.99"),
            Self::ServeWithoutQuorum => f.write_str("settings set without_quorum=serve"),
            Self::ListShards => f.write_str("shards list"),
            Self::ListUnavailableShards => f.write_str("shards list --status unavailable"),
            Self::ListSplittingShards => f.write_str("shards list --splitting"),
            Self::ListActiveMigrations => f.write_str("migrations list --active"),
            Self::ListCollections => f.write_str("collections list"),
            Self::ListDroppedCollections => f.write_str("collections list --dropped"),
            Self::ListDamageEvents => f.write_str("events --kind damage"),
            Self::ShowSecurity => f.write_str("security status"),
            Self::RotateCa => f.write_str("security rotate --security-dir sec/control"),
            Self::FinishRotation => f.write_str("security rotate --finish --security-dir sec/control"),
            Self::EnforceSecurity => f.write_str("security enforce"),
            Self::MoveCa => f.write_str("security move"),
            Self::FinishMove => f.write_str("security move --finish"),
            Self::Adopt(cluster_id) => write!(f, "cluster adopt {}", quoted(cluster_id)),
            Self::CreateJoinToken(revision) => {
                write!(f, "tokens create rejoin-{revision} --role join --expires 24h")
            }
            Self::DemoteVoter(voter) => write!(f, "members add --learner-only {}", operands([voter])),
            Self::RemoveMember(member) => write!(f, "members remove {}", operands([member])),
            Self::ReplaceVoter { voter, spare } if is_like_option(voter) || is_like_option(spare) => {
                write!(f, "members add --replaces={voter} -- {spare}")
            }
            Self::ReplaceVoter { voter, spare } => write!(f, "members add {spare} --replaces {voter}"),
            Self::ShowNode(node) => write!(f, "nodes show {}", operands([node])),
            Self::Rekey(node) => write!(f, "nodes rekey {}", operands([node])),
            Self::ReadmitDataNode(node) => write!(f, "security readmit data {}", operands([node])),
            Self::SetLocation { node, zone, rack } => {
                let zone = option("zone", zone.as_deref());
                let rack = option("rack", rack.as_deref());
                write!(f, "nodes set{zone}{rack} {}", operands([node]))
            }
            Self::Drain(nodes) => write!(f, "nodes drain --wait {}", operands(nodes)),
            Self::Undrain(nodes) => write!(f, "nodes undrain {}", operands(nodes)),
            Self::EndMaintenance(node) => write!(f, "nodes maintenance {} end", operands([node])),
            Self::EndMaintenances(nodes) => write!(f, "nodes maintenance {} end", operands(nodes)),
            Self::EndMaintenanceIn(scope) => write!(f, "nodes maintenance{} end", scope_options(scope)),
            Self::RaiseCapacity(node) => write!(f, "nodes set --capacity 1 {}", operands([node])),
            Self::RemoveNodes(nodes) => write!(f, "nodes remove {}", operands(nodes)),
            Self::ListShardsOf(collection) => write!(f, "shards list --collection @{collection}"),
            Self::ShowShard(shard) => write!(f, "shards show {shard}"),
            Self::ExplainShard(shard) => write!(f, "shards explain {shard}"),
            Self::SplitShard(shard) => write!(f, "shards split {shard}"),
            Self::VerifyShard(shard) => write!(f, "shards verify {shard} --wait"),
            Self::RestoreDisplaced => f.write_str("shards verify --displaced restore --wait"),
            Self::ShowMigration(migration) => write!(f, "migrations show {migration}"),
            Self::ShowCollection(collection) => write!(f, "collections show {collection}"),
            Self::RemoveRules(collection) => write!(f, "collections set {collection} --no-rules"),
            Self::Verbatim(command) => f.write_str(command),
        }
    }
}

fn is_like_option(node: &NodeId) -> bool {
    node.as_str().starts_with('-')
}

/// Formats the first nodes as a command's last arguments.
fn operands<'a>(nodes: impl IntoIterator<Item = &'a NodeId>) -> String {
    let nodes: Vec<&NodeId> = nodes.into_iter().take(MAX_NAMED).collect();
    let guard = if nodes.iter().any(|node| is_like_option(node)) { "-- " } else { "" };
    let names: Vec<&str> = nodes.iter().map(|node| node.as_str()).collect();
    format!("{guard}{}", names.join(" "))
}

fn scope_options(scope: &SetScope) -> String {
    let mut options = option("zone", scope.zone.as_deref()) + &option("rack", scope.rack.as_deref());
    for (key, value) in &scope.labels {
        options += &option("label", Some(&format!("{key}={value}")));
    }
    options
}

fn option(name: &str, value: Option<&str>) -> String {
    value.map(|value| format!(" --{name}={}", quoted(value))).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn irreversible_command_is_never_shown_without_its_advice() {
        let node = |name: &str| NodeId::new(name).unwrap();
        let irreversible = [
            Remedy::RemoveMember(node("n3")),
            Remedy::ReplaceVoter { voter: node("n3"), spare: node("n4") },
            Remedy::RemoveNodes(vec![node("d1")]),
            Remedy::RemoveDeadNodes,
            Remedy::Adopt("c".to_owned()),
            Remedy::FinishUpgrade,
            Remedy::RotateCa,
            Remedy::FinishRotation,
            Remedy::EnforceSecurity,
            Remedy::MoveCa,
            Remedy::FinishMove,
            Remedy::RestoreDisplaced,
            Remedy::Verbatim("ruvector-cluster members remove n3".to_owned()),
        ];
        for remedy in irreversible {
            assert_eq!(remedy.command_without_advice(), "ruvector-cluster health", "{remedy}");
        }
        let drain = Remedy::Drain(vec![node("d1")]);
        assert_eq!(drain.command_without_advice(), "ruvector-cluster nodes drain --wait d1");
    }
}
