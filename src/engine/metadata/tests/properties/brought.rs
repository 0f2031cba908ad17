//! Generates the commands about copies that data nodes have brought along.

use ruvector_cluster_protocol::ids::{Epoch, Position, ShardId};

use super::commands::incarnation_of;
use super::kinds::Kind;
use super::operations::Generator;
use crate::engine::metadata::brought::BroughtCommand;

impl Generator<'_> {
    pub(super) fn brought(&mut self, kind: Kind) -> BroughtCommand {
        let state = self.state;
        if matches!(kind, Kind::RecordBrought | Kind::StoresListed) {
            let node = self.node_where(|row| state.has_new_store(&row.id));
            let incarnation = incarnation_of(state, &node);
            if kind == Kind::StoresListed {
                return BroughtCommand::Listed(vec![(node, incarnation)]);
            }
            let unused = ShardId(state.shard_id_bound() + 1);
            let shard = if self.dice.one_in(4) { unused } else { self.dice.shard(state) };
            let position = Position { epoch: Epoch(self.dice.number(9)), n: 1 };
            return BroughtCommand::Record { node, incarnation, copies: vec![(shard, position)] };
        }
        let recorded = self.dice.of(state.all_brought()).map(|(shard, copy)| (shard, copy.node.clone()));
        let (shard, node) = recorded.unwrap_or_else(|| (self.dice.shard(state), self.dice.node()));
        match kind {
            Kind::ForgetBrought => BroughtCommand::Forget {
                incarnation: incarnation_of(state, &node),
                node,
                shards: vec![shard],
            },
            _ => BroughtCommand::Discard { node, shard: self.dice.maybe([shard]) },
        }
    }
}
