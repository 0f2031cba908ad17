//! Reports a leader that is late with heartbeats, because it has too much to do or gets too little CPU time.

use ruvector_cluster_protocol::wire::HealthStatus::Degraded;

use super::Remedy;
use super::code::Code;
use super::issue::Issue;

/// Returns the finding of an overloaded leader with this name.
pub(crate) fn finding(leader: &str) -> Issue {
    let detail = format!(
        "the leader {leader} is overloaded, and is late with heartbeats: failed data nodes are declared down later than usual, \
         and watches and plans are slowed down"
    );
    let advice = "A burst of changes ends by itself. If this lasts, give the leader's machine more CPU time, or move the \
                  leadership";
    Issue::new(Code::LeaderOverloaded, Degraded, detail).remedy(advice, Remedy::TransferLeader)
}
