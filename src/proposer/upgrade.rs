//! Raises the cluster's command version, as far as the control nodes support it.

use std::sync::Arc;

use ruvector_cluster_raft::{Leadership, MemberRole, MemberVersion, Node, ProposeError};
use tokio::sync::watch;

use crate::engine::metadata::{COMMAND_VERSION, Command, LogEntry, MIN_COMMAND_VERSION, Metadata, Outcome};

/// Why a version can't be put in force yet.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Blocker {
    #[error(
        "control node {0} does not respond; if it is permanently lost, run `ruvector-cluster members remove {0}`"
    )]
    Unresponsive(String),
    #[error(
        "control node {name} supports command versions only up to {supported}; upgrade it (`ruvector-cluster members list` shows the versions)"
    )]
    Older { name: String, supported: u32 },
    #[error(
        "these control nodes run with --upgrade manual: {0}; to finish the upgrade, run `ruvector-cluster cluster upgrade`"
    )]
    Held(String),
}

/// Whether `--upgrade manual` applies.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Holds {
    Respected,
    Ignored,
}

/// Returns this build's version, if all members are known to support it.
pub(crate) fn plan_newest(members: &[MemberVersion], holds: Holds) -> Result<u32, Blocker> {
    if let Some(silent) = members.iter().find(|member| member.supported.is_none()) {
        return Err(Blocker::Unresponsive(silent.name.clone()));
    }
    check_support(members, COMMAND_VERSION)?;
    let holders: Vec<&str> =
        members.iter().filter(|member| member.holds_version).map(|member| member.name.as_str()).collect();
    if holds == Holds::Respected && !holders.is_empty() {
        return Err(Blocker::Held(holders.join(", ")));
    }
    Ok(COMMAND_VERSION)
}

/// Returns the minimum version, if all members that respond support it, and they include a majority of the voters.
///
/// This build can't lead below that version, so neither a hold nor a silent minority delays it. If a silent member returns with
/// an older build, it stops at the first entry of that version. It loses no data, and the others keep their quorum.
pub(crate) fn plan_minimum(members: &[MemberVersion]) -> Result<u32, Blocker> {
    check_support(members, MIN_COMMAND_VERSION)?;
    let voters = members.iter().filter(|member| member.role == MemberRole::Voter);
    let (responding, silent): (Vec<_>, Vec<_>) = voters.partition(|voter| voter.supported.is_some());
    match silent.first() {
        Some(voter) if responding.len() <= silent.len() => Err(Blocker::Unresponsive(voter.name.clone())),
        _ => Ok(MIN_COMMAND_VERSION),
    }
}

/// Names the first member that responds, and lacks `version`.
fn check_support(members: &[MemberVersion], version: u32) -> Result<(), Blocker> {
    for member in members {
        if let Some(supported) = member.supported
            && supported < version
        {
            return Err(Blocker::Older { name: member.name.clone(), supported });
        }
    }
    Ok(())
}

/// Queries the members, and proposes `first` as the first entry of the version that `plan` chooses. Returns the result of the
/// proposal.
pub(crate) async fn upgrade(
    node: &Node,
    leadership: Leadership,
    state: &mut watch::Receiver<Arc<Metadata>>,
    mut first: LogEntry,
    plan: impl FnOnce(&[MemberVersion]) -> Result<u32, Blocker>,
) -> Result<Result<Outcome, ProposeError>, Blocker> {
    // Keep a node of an older build from joining between the query and the command.
    let _members = node.hold_members().await;
    let members = node.member_versions().await;
    first.version = plan(&members)?;
    let proposed = super::propose_unchecked(node, leadership, &first).await;
    if matches!(proposed, Err(ProposeError::Unknown)) {
        // It may still be committed, as long as this node leads.
        let mut leads = node.leadership();
        tokio::select! {
            _ = state.wait_for(|state| state.command_version() >= first.version) => {}
            _ = leads.wait_for(|now| now.mine != Some(leadership)) => {}
        }
    }
    Ok(proposed)
}

/// Returns an entry that changes nothing but the version.
pub(crate) fn entry(actor: impl Into<String>) -> LogEntry {
    LogEntry::upgrading(actor, Command::coordinate(Vec::new()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEWEST: Option<u32> = Some(COMMAND_VERSION);
    const MINIMUM: Option<u32> = Some(MIN_COMMAND_VERSION);

    /// Returns voters that are named n0, n1 and so on.
    fn voters(supported: &[Option<u32>]) -> Vec<MemberVersion> {
        let voter = |(at, supported): (usize, &Option<u32>)| MemberVersion {
            name: format!("n{at}"),
            role: MemberRole::Voter,
            supported: *supported,
            holds_version: false,
        };
        supported.iter().enumerate().map(voter).collect()
    }

    fn unresponsive(name: &str) -> Result<u32, Blocker> {
        Err(Blocker::Unresponsive(name.to_owned()))
    }

    #[test]
    fn newest_version_needs_every_member() {
        let plan = |supported: &[Option<u32>]| plan_newest(&voters(supported), Holds::Respected);
        assert_eq!(plan(&[NEWEST; 3]), Ok(COMMAND_VERSION));
        assert_eq!(plan(&[NEWEST, NEWEST, None]), unresponsive("n2"));
        let older = Blocker::Older { name: "n1".to_owned(), supported: MIN_COMMAND_VERSION };
        assert_eq!(plan(&[NEWEST, MINIMUM, NEWEST]), Err(older));
    }

    #[test]
    fn hold_delays_the_newest_version_but_not_the_minimum() {
        let mut members = voters(&[NEWEST; 3]);
        members[1].holds_version = true;
        assert_eq!(plan_newest(&members, Holds::Respected), Err(Blocker::Held("n1".to_owned())));
        assert_eq!(plan_newest(&members, Holds::Ignored), Ok(COMMAND_VERSION));
        assert_eq!(plan_minimum(&members), Ok(MIN_COMMAND_VERSION));
    }

    #[test]
    fn minimum_version_needs_a_majority_of_the_voters() {
        assert_eq!(plan_minimum(&voters(&[NEWEST, MINIMUM, None])), Ok(MIN_COMMAND_VERSION));
        assert_eq!(plan_minimum(&voters(&[NEWEST, None, None])), unresponsive("n1"));
        let mut members = voters(&[NEWEST, None]);
        assert_eq!(plan_minimum(&members), unresponsive("n1"));
        members[1].role = MemberRole::Learner;
        assert_eq!(plan_minimum(&members), Ok(MIN_COMMAND_VERSION));
    }

    #[test]
    fn responding_member_below_the_minimum_blocks_it() {
        let mut members = voters(&[NEWEST, NEWEST, Some(11)]);
        members[2].role = MemberRole::Learner;
        assert_eq!(plan_minimum(&members), Err(Blocker::Older { name: "n2".to_owned(), supported: 11 }));
    }
}
