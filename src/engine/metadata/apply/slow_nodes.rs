//! Sets a slow data node aside, and readmits it. `metadata/slow_nodes.rs` has the rules.

use ruvector_cluster_protocol::ids::{Incarnation, NodeId};

use super::tx::{About, Tx};
use crate::engine::metadata::events::Edit;
use crate::engine::metadata::messages::{AsideObstacle, Message, Reason};
use crate::engine::metadata::outcome::Rejection;
use crate::engine::metadata::slow_nodes::{AsideRow, SlowNodeCommand};

/// How long a node must be fast before its first readmission. It is the period that the primaries observe.
const FIRST_WAIT_MS: u64 = 20_000;
/// The wait doubles with each relapse, since each costs handovers and slow requests. It stops at about 21 minutes.
const MAX_WAIT_MS: u64 = FIRST_WAIT_MS << 6;
/// Slowness counts as a relapse for this long after a readmission.
const RELAPSE_MS: u64 = 3_600_000;

impl Tx<'_> {
    pub(super) fn change_slow_node(&mut self, command: &SlowNodeCommand) -> Result<(), Rejection> {
        match command {
            SlowNodeCommand::SetAside { node, incarnation } => self.set_aside(node, *incarnation),
            SlowNodeCommand::Readmit { node, obstacle } => {
                self.readmit(node, obstacle.as_ref());
                Ok(())
            }
        }
    }

    fn set_aside(&mut self, node: &NodeId, incarnation: Incarnation) -> Result<(), Rejection> {
        self.require_serving()?;
        self.node_at_incarnation(node, incarnation)?;
        if self.state.is_set_aside(node) {
            return Ok(());
        }
        let log_ms = self.log_ms();
        let cooldown = self.state.was_just_readmitted(node, log_ms).then_some(AsideObstacle::Cooldown);
        if let Some(obstacle) = cooldown.or_else(|| self.state.obstacle_to_setting_aside(node, |_, _| false))
        {
            return Err(Reason::NotSetAside { node: node.clone(), obstacle }.into());
        }
        self.forget_old_readmissions();
        let known = self.state.facts(node).and_then(|facts| facts.aside);
        let wait_ms = known.map_or(FIRST_WAIT_MS, |row| row.wait_ms);
        let message = Message::NodeSetAside { node: node.clone(), wait_ms };
        self.put_aside_row(node, AsideRow { incarnation, wait_ms, ended_ms: None }, message);
        Ok(())
    }

    /// Forgets the readmissions after which slowness is no longer a relapse.
    fn forget_old_readmissions(&mut self) {
        let log_ms = self.log_ms();
        let is_old = |row: AsideRow| row.ended_ms.is_some_and(|ms| log_ms >= ms.saturating_add(RELAPSE_MS));
        let old = self.state.node_records().filter(|record| record.facts.aside.is_some_and(is_old));
        let old: Vec<NodeId> = old.map(|record| record.row.id.clone()).collect();
        for node in old {
            self.edit_facts(&node, |facts| facts.aside = None);
        }
    }

    fn readmit(&mut self, node: &NodeId, obstacle: Option<&AsideObstacle>) {
        let Some((_, &row)) = self.state.set_aside().filter(|(aside, _)| *aside == node) else { return };
        // A node that returns because it is needed has not recovered, and so can't relapse.
        let wait_ms =
            if obstacle.is_some() { row.wait_ms } else { row.wait_ms.saturating_mul(2).min(MAX_WAIT_MS) };
        let message = Message::NodeReadmitted { node: node.clone(), obstacle: obstacle.cloned() };
        self.put_aside_row(node, AsideRow { wait_ms, ended_ms: Some(self.log_ms()), ..row }, message);
    }

    fn put_aside_row(&mut self, node: &NodeId, row: AsideRow, message: Message) {
        self.edit_facts(node, |facts| facts.aside = Some(row));
        self.is_decisive = true;
        self.emit(About { node: Some(node), ..About::default() }, message);
    }

    /// Changes the setting `set_aside_slow_nodes`. The leader then readmits a node that is set aside.
    pub(super) fn allow_setting_aside(&mut self, is_on: bool) {
        let Some(edit) =
            Edit::of("set_aside_slow_nodes", Some(self.state.sets_aside_slow_nodes()), Some(is_on))
        else {
            return;
        };
        let revision = self.revision;
        self.edit_settings(|settings| settings.slow_nodes = Some((is_on, revision)));
        self.emit(About::default(), Message::SettingsChanged);
        self.with_changes([edit]);
    }
}
