//! Formats a counterexample as readable text.

use ruvector_cluster::unstable::metadata::{Metadata, ShardRow};

use crate::actions::Action;
use crate::copy::{CopyId, LocalCopy};
use crate::node::Splitter;
use crate::world::World;

fn describe_shard(metadata: &Metadata, shard: &ShardRow) -> String {
    let name = |node: Option<&ruvector_cluster_protocol::ids::NodeId>| {
        node.map_or("-".to_owned(), ToString::to_string)
    };
    let list = |nodes: &[ruvector_cluster_protocol::ids::NodeId]| {
        nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ")
    };
    let migration = metadata.active_migrations().find(|row| row.shard == shard.id);
    let migration =
        migration.map(|row| format!(", {:?} to {} {:?}", row.kind, name(row.to.as_ref()), row.phase));
    let down: Vec<String> =
        metadata.nodes().filter(|row| row.is_down()).map(|row| row.id.to_string()).collect();
    format!(
        "shard {} epoch {} primary {} replicas [{}] learners [{}] in sync [{}] v{}{}{} down [{}]",
        shard.id,
        shard.epoch,
        name(shard.primary.as_ref()),
        list(&shard.replicas),
        list(&shard.learners),
        list(&shard.in_sync),
        shard.in_sync_version,
        if shard.lost { " lost" } else { "" },
        migration.unwrap_or_default(),
        down.join(" "),
    )
}

fn describe_copy(id: CopyId, copy: &LocalCopy) -> String {
    let status = copy.replica.as_ref().map(|replica| {
        let status = replica.status();
        format!("epoch {} serving {}", status.epoch, status.serving)
    });
    let disk = copy.disk.as_ref().map_or("no copy".to_owned(), |disk| {
        let (state, cuts) = (&disk.state, copy.cuts.len());
        format!("disk: epoch {} last {:?} full {} cuts {cuts}", state.adopted, state.tail.last(), state.full)
    });
    let mut parts: Vec<String> = status.into_iter().chain([disk]).collect();
    let held_back = copy.held_back.iter().map(|held_back| &held_back.assignment);
    parts.extend(held_back.map(|next| format!("held back: {:?} at epoch {}", next.role, next.epoch)));
    parts.extend(copy.awaiting_cut.iter().map(|(request, _)| format!("awaiting a cut: {:?}", request.body)));
    parts.extend(copy.queue.iter().map(|(_, action)| format!("to store: {action:?}")));
    format!("        {id:?} {}\n", parts.join(", "))
}

impl World {
    /// Describes the state in a few lines.
    pub(crate) fn describe(&self) -> String {
        let metadata = &self.control.metadata;
        let mut text = format!("    at {} ms, revision {}\n", self.now_ms, metadata.revision());
        text.extend(metadata.shards().map(|shard| format!("      {}\n", describe_shard(metadata, shard))));
        for (at, node) in self.nodes.iter().enumerate() {
            text.push_str(&format!(
                "      n{at} {} {} run {} store {} lease until {} installed {}{}{}\n",
                if node.is_fenced { "fenced" } else { "leased" },
                if node.is_on() { "on" } else { "off" },
                node.run,
                node.store,
                node.lease.until_ms(),
                node.installed,
                if self.cut[at] { " cut off" } else { "" },
                if node.splitter == Splitter::Idle { String::new() } else { format!(" {:?}", node.splitter) },
            ));
            text.extend(self.copies_on(at).map(|id| describe_copy(id, &self[id])));
        }
        if let Some(apart) = self.apart {
            text.push_str(&format!("      n{apart} is partitioned from the other data nodes\n"));
        }
        for message in &self.net {
            text.push_str(&format!("      in flight: {message:?}\n"));
        }
        if let Some(violation) = &self.ghost.violation {
            text.push_str(&format!("    BROKEN {:?}: {}\n", violation.rule, violation.how));
        }
        text
    }

    /// Describes an action, including the message or proposal that it refers to.
    pub(crate) fn describe_action(&self, action: Action) -> String {
        match action {
            Action::Deliver(index) | Action::Lose(index) | Action::Repeat(index) => {
                format!("{action:?} {:?}", self.net.get(index))
            }
            Action::Commit => format!("{action:?} {:?}", self.control.proposals.front()),
            Action::Fencing(action) => format!("{action:?}"),
            Action::Split(action) => format!("{action:?}"),
            Action::Tick
            | Action::Beat(_)
            | Action::Install(_)
            | Action::Store(_)
            | Action::Decide
            | Action::Write(..)
            | Action::WriteIf(..)
            | Action::Attempt(..)
            | Action::ReadStamps(_)
            | Action::Read(..)
            | Action::Crash(..)
            | Action::Start(_)
            | Action::Wipe(_)
            | Action::SetBack(_)
            | Action::Cut(_)
            | Action::Lead(_)
            | Action::Migrate(_) => format!("{action:?}"),
        }
    }
}
