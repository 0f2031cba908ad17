//! Explains why a shard is not being moved, although one of its nodes carries more than its share of the request load.

use ruvector_cluster_protocol::ids::Thousandths;
use ruvector_cluster_protocol::wire::Reason;

use super::Case;
use crate::load::SUSTAINED_MS;
use crate::placement::loads::{COOL_DOWN_MS, NodeLoads, counts};
use crate::placement::plan::LoadMoves;

impl Case<'_> {
    /// Explains the wait for the shard's most loaded node. Returns `None` if none of its nodes exceeds the start threshold, or if
    /// the plan moves the shard.
    pub(super) fn on_load(&self) -> Option<Reason> {
        let loads = self.solved.loads.as_ref().filter(|_| self.steps.is_empty() && self.shares.is_some())?;
        self.solved.balancing?;
        let nodes = NodeLoads::of(&self.layout, loads)?;
        let copies = self.layout.copies[self.shard].iter().map(|copy| copy.node);
        let hottest = copies
            .filter(|node| counts(self.layout.problem, *node))
            .max_by_key(|node| nodes.factor(*node))?;
        let factor = Thousandths(nodes.factor(hottest));
        if factor <= self.describer.policy.start_imbalance {
            return None;
        }
        let carries =
            format!("{} carries {factor} times its share of the load", self.describer.name(hottest));
        let (code, rest) = match self.load {
            LoadMoves::Watched => {
                let after = SUSTAINED_MS / 1_000;
                (
                    "load_watched",
                    format!(
                        "load is balanced once the imbalance has lasted for {after} s, and copies and primaries are balanced"
                    ),
                )
            }
            LoadMoves::Settled if loads.rests[self.shard] => {
                let ago = COOL_DOWN_MS / 1_000;
                (
                    "load_cool_down",
                    format!("but this shard moved less than {ago} s ago, and is in its cool-down"),
                )
            }
            LoadMoves::Settled | LoadMoves::All => return None,
        };
        Some(Reason { code: code.to_owned(), detail: format!("{carries}; {rest}") })
    }
}
