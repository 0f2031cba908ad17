//! A model of the control plane for one shard, after docs/concepts/migration.md. It knows nothing of copies that a node has brought
//! along, so only the sidecar protects them.

use std::collections::BTreeSet;

use ruvector_cluster_protocol::ids::{Epoch, Incarnation, MigrationId};
use ruvector_cluster_protocol::unstable::AttachedStorage;
use ruvector_cluster_protocol::wire::{
    AssignedMigration, Assignment, CopyInfo, HeldShard, MigrationKind, NodeAddr, Phase, Role,
};

use super::{SHARD, name};

pub(super) const NODES: usize = 3;
pub(super) const LEASE_MS: u64 = 2_500;

#[derive(Clone, Debug)]
pub(super) enum Claim {
    Lost,
    Retired,
    Step { migration: u64, phase: Phase, is_done: bool },
    InSync { version: u64, members: BTreeSet<usize>, admits: Option<u64> },
}

#[derive(Clone, Debug)]
pub(super) struct Report {
    pub(super) node: usize,
    pub(super) incarnation: u64,
    pub(super) epoch: u64,
    pub(super) claim: Claim,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Migration {
    id: u64,
    kind: MigrationKind,
    from: Option<usize>,
    to: usize,
    phase: Phase,
    /// Whether the target and the primary have prepared.
    ready: [bool; 2],
    /// The end of the last lease that the primary got before the handover.
    frozen_until_ms: u64,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Node {
    pub(super) role: Option<Role>,
    pub(super) incarnation: u64,
    is_alive: bool,
    has_stopped: bool,
    lease_until_ms: u64,
    /// The copy in the last heartbeat of this incarnation, if there was a heartbeat.
    pub(super) listed: Option<Option<HeldShard>>,
    /// The epoch in which it has reported that it has begun.
    begun_epoch: u64,
}

#[derive(Debug)]
pub(super) struct Control {
    storage: AttachedStorage,
    factor: usize,
    pub(super) nodes: [Node; NODES],
    epoch: u64,
    in_sync: BTreeSet<usize>,
    version: u64,
    pub(super) founding: bool,
    lost: bool,
    pub(super) is_suspended: bool,
    pub(super) migration: Option<Migration>,
    migrations: u64,
    /// The targets of the moves that have finished since the caller last emptied this.
    pub(super) moved_to: Vec<usize>,
}

impl Control {
    pub(super) fn new(storage: AttachedStorage, factor: usize) -> Self {
        Self {
            storage,
            factor,
            nodes: Default::default(),
            epoch: 0,
            in_sync: BTreeSet::new(),
            version: 0,
            founding: true,
            lost: false,
            is_suspended: false,
            migration: None,
            migrations: 0,
            moved_to: Vec::new(),
        }
    }

    fn find(&self, is_wanted: impl Fn(usize, &Node) -> bool) -> Option<usize> {
        (0..NODES).find(|node| is_wanted(*node, &self.nodes[*node]))
    }

    fn primary(&self) -> Option<usize> {
        self.find(|_, row| row.role == Some(Role::Primary))
    }

    fn has_copy(&self, node: usize) -> bool {
        self.nodes[node].role.is_some_and(|role| role != Role::Retiring)
    }

    fn may_promote(&self, node: usize) -> bool {
        self.in_sync.contains(&node) && self.nodes[node].is_alive && self.primary() != Some(node)
    }

    pub(super) fn assignment(&self, node: usize) -> Option<Assignment> {
        let role = self.nodes[node].role.filter(|_| !self.is_suspended)?;
        let at = |node: usize| NodeAddr { node: name(node), addr: node.to_string() };
        let copy = |node: usize| CopyInfo {
            node: name(node),
            addr: node.to_string(),
            incarnation: Incarnation(self.nodes[node].incarnation),
            role: self.nodes[node].role.unwrap(),
            down: !self.nodes[node].is_alive,
        };
        // A move whose target is primary appears in no assignment.
        let migration =
            self.migration.filter(|it| self.primary() != Some(it.to)).map(|it| AssignedMigration {
                id: MigrationId(it.id),
                phase: it.phase,
                kind: it.kind,
                source: self.primary().map(at),
                target: Some(at(it.to)),
            });
        Some(Assignment {
            shard: SHARD,
            epoch: Epoch(self.epoch),
            founding: self.founding && role != Role::Retiring,
            role,
            in_sync_version: self.version,
            min_in_sync: None,
            complete: None,
            in_sync: self.in_sync.iter().copied().map(name).collect(),
            copies: (0..NODES).filter(|other| self.has_copy(*other) || *other == node).map(copy).collect(),
            migration,
        })
    }

    pub(super) fn register(&mut self, node: usize, now_ms: u64) -> u64 {
        let row = &mut self.nodes[node];
        (row.incarnation, row.has_stopped, row.listed) = (row.incarnation + 1, false, None);
        row.lease_until_ms = now_ms + LEASE_MS;
        let leads = self.primary() == Some(node);
        self.lost &= !leads;
        match self.migration {
            Some(it) if it.phase == Phase::HandingOver && leads && self.may_promote(it.to) => {
                self.promote(it.to)
            }
            Some(it) if it.phase == Phase::HandingOver && leads && it.kind == MigrationKind::Promote => {
                self.roll_back()
            }
            Some(it) if it.phase != Phase::HandingOver && (leads || it.to == node) => {
                self.epoch += u64::from(leads);
                self.migration = Some(Migration { phase: Phase::Preparing, ready: [false; 2], ..it });
            }
            Some(_) | None => self.epoch += u64::from(leads),
        }
        self.nodes[node].incarnation
    }

    /// Returns the end of the lease that is granted, or 0. `is_current` says that the node has installed its assignment.
    pub(super) fn heartbeat(
        &mut self,
        node: usize,
        held: Option<HeldShard>,
        is_current: bool,
        now_ms: u64,
    ) -> u64 {
        let row = &mut self.nodes[node];
        row.listed = Some(held);
        row.is_alive |= is_current && !row.has_stopped;
        if is_current && held.is_some_and(|held| !held.begins && !held.filling) {
            row.begun_epoch = self.epoch;
        }
        if !row.is_alive || self.is_suspended {
            return 0;
        }
        row.lease_until_ms = now_ms + LEASE_MS;
        row.lease_until_ms
    }

    pub(super) fn stopped(&mut self, node: usize, incarnation: u64) {
        let row = &mut self.nodes[node];
        if row.incarnation == incarnation {
            (row.has_stopped, row.is_alive) = (true, false);
        }
    }

    pub(super) fn report(&mut self, Report { node, incarnation, epoch, claim }: Report) {
        let leads = self.primary() == Some(node);
        if incarnation != self.nodes[node].incarnation || epoch != self.epoch || self.is_suspended {
            return;
        }
        let is_at = |id: u64, phase: Phase| self.migration.is_some_and(|it| it.id == id && it.phase == phase);
        match claim {
            Claim::Retired if self.nodes[node].role == Some(Role::Retiring) => self.nodes[node].role = None,
            Claim::Lost if self.has_copy(node) && !self.founding => self.lose(node),
            Claim::Step { migration, phase, is_done } if is_at(migration, phase) => self.step(leads, is_done),
            Claim::InSync { version, members, admits }
                if leads
                    && !self.lost
                    && version == self.version
                    && admits.is_none_or(|id| is_at(id, Phase::Admitting)) =>
            {
                self.set_in_sync(members);
            }
            Claim::Retired | Claim::Lost | Claim::Step { .. } | Claim::InSync { .. } => {}
        }
    }

    fn step(&mut self, leads: bool, is_done: bool) {
        let mut it = self.migration.unwrap();
        match (it.phase, is_done) {
            (Phase::HandingOver, true) if self.may_promote(it.to) => self.promote(it.to),
            (Phase::HandingOver, false) => self.roll_back(),
            (_, false) => self.abort(),
            (Phase::Preparing, true) => {
                it.ready[usize::from(leads)] = true;
                let phase = if it.ready == [true; 2] { Phase::Copying } else { Phase::Preparing };
                self.migration = Some(Migration { phase, ..it });
            }
            (Phase::Copying, true) => self.migration = Some(Migration { phase: Phase::Admitting, ..it }),
            (_, true) => {}
        }
    }

    fn set_in_sync(&mut self, members: BTreeSet<usize>) {
        let admitted = self.migration.filter(|it| it.phase == Phase::Admitting).map(|it| it.to);
        let may_enter = |node: &usize| {
            self.nodes[*node].is_alive
                && (self.nodes[*node].role == Some(Role::Replica) || admitted == Some(*node))
        };
        if !members.difference(&self.in_sync).all(may_enter) {
            return;
        }
        (self.in_sync, self.version, self.founding) = (members, self.version + 1, false);
        let Some(it) = self.migration else { return };
        match (it.phase, self.in_sync.contains(&it.to)) {
            (Phase::Admitting, true) if it.from == self.primary() => self.hand_over(it),
            (Phase::Admitting, true) => self.finish(),
            (Phase::HandingOver, true) if self.primary() == Some(it.to) => self.finish(),
            (Phase::HandingOver, false) => self.roll_back(),
            _ => {}
        }
    }

    fn hand_over(&mut self, migration: Migration) {
        let frozen_until_ms = self.nodes[self.primary().unwrap()].lease_until_ms;
        self.migration = Some(Migration { phase: Phase::HandingOver, frozen_until_ms, ..migration });
    }

    fn promote(&mut self, to: usize) {
        let old = self.primary().unwrap();
        let was_target = self.migration.is_some_and(|it| it.to == old);
        self.nodes[old].role = Some(if was_target { Role::Learner } else { Role::Replica });
        self.nodes[to].role = Some(Role::Primary);
        self.epoch += 1;
        match self.migration {
            Some(it) if it.kind == MigrationKind::Move && it.phase == Phase::HandingOver => {
                self.hand_over(it)
            }
            Some(it)
                if it.to == to
                    && it.phase == Phase::HandingOver
                    && self.storage == AttachedStorage::Shared => {}
            Some(it) if it.to == to => self.finish(),
            Some(_) | None => self.abort(),
        }
    }

    fn lose(&mut self, node: usize) {
        if self.primary() == Some(node) {
            let others = self.in_sync.iter().copied().filter(|other| *other != node);
            let Some(successor) = others.max_by_key(|other| self.nodes[*other].is_alive) else {
                self.lost = true;
                return self.abort();
            };
            self.promote(successor);
        }
        match self.migration.filter(|it| it.to == node) {
            Some(it) if it.phase == Phase::HandingOver => self.roll_back(),
            Some(it) => self.migration = Some(Migration { phase: Phase::Preparing, ready: [false; 2], ..it }),
            None => {}
        }
        if self.has_copy(node) {
            self.demote(node, Role::Learner);
        }
    }

    fn demote(&mut self, node: usize, role: Role) {
        self.nodes[node].role = Some(role);
        self.version += u64::from(self.in_sync.remove(&node));
    }

    fn finish(&mut self) {
        let it = self.migration.take().unwrap();
        if self.nodes[it.to].role == Some(Role::Learner) {
            self.nodes[it.to].role = Some(Role::Replica);
        }
        if let Some(from) = it.from.filter(|_| it.kind == MigrationKind::Move) {
            self.demote(from, Role::Retiring);
            self.moved_to.push(it.to);
        }
    }

    fn abort(&mut self) {
        if let Some(it) = self.migration.take().filter(|it| self.nodes[it.to].role == Some(Role::Learner)) {
            self.demote(it.to, Role::Retiring);
        }
    }

    fn roll_back(&mut self) {
        self.epoch += 1;
        self.abort();
    }

    pub(super) fn cancel(&mut self) {
        if self.migration.is_some_and(|it| it.phase != Phase::HandingOver) {
            self.abort();
        }
    }

    /// Starts a move, a promotion or, without `from`, a new copy. Returns whether that was possible.
    pub(super) fn migrate(&mut self, from: Option<usize>, to: usize) -> bool {
        let is_free = self.migration.is_none() && !self.founding && !self.lost && !self.is_suspended;
        let kind = match (from, self.nodes[to].role) {
            _ if !is_free || !self.nodes[to].is_alive => return false,
            (Some(from), None) if self.in_sync.contains(&from) => MigrationKind::Move,
            (Some(_), Some(Role::Replica)) if from == self.primary() && self.may_promote(to) => {
                MigrationKind::Promote
            }
            (None, None | Some(Role::Learner)) => MigrationKind::Add,
            _ => return false,
        };
        self.migrations += 1;
        let (id, phase, ready) = (self.migrations, Phase::Preparing, [false; 2]);
        let migration = Migration { id, kind, from, to, phase, ready, frozen_until_ms: 0 };
        if kind == MigrationKind::Promote {
            self.hand_over(migration);
        } else {
            (self.nodes[to].role, self.migration) = (Some(Role::Learner), Some(migration));
        }
        true
    }

    /// Makes the leader's decisions.
    pub(super) fn decide(&mut self, now_ms: u64) {
        if self.is_suspended {
            return;
        }
        self.nodes.iter_mut().for_each(|row| row.is_alive &= now_ms < row.lease_until_ms);
        let is_shared = self.storage == AttachedStorage::Shared;
        let Some(primary) = self.primary() else {
            if self.nodes[0].is_alive && (is_shared || self.nodes[0].listed.flatten().is_some()) {
                self.make_only_primary(0);
            }
            return;
        };
        let is_heard = self.nodes[primary].begun_epoch == self.epoch;
        if !self.nodes[primary].is_alive || self.lost {
            // The servers take turns.
            let may_take_over = |node: &usize| {
                is_shared && self.nodes[*node].is_alive && self.nodes[*node].role != Some(Role::Retiring)
            };
            let next = (1..=NODES).map(|step| (primary + step) % NODES).find(may_take_over);
            match (self.find(|node, _| self.may_promote(node)), next) {
                (Some(successor), _) => self.promote(successor),
                (None, Some(node)) => self.make_only_primary(node),
                (None, None) => {}
            }
            return;
        }
        match self.migration {
            Some(it) if it.phase != Phase::HandingOver && !self.nodes[it.to].is_alive => self.abort(),
            Some(it) if it.phase != Phase::HandingOver => {}
            Some(it) if it.to == primary && is_heard => self.finish(),
            Some(it) if it.to == primary => {}
            Some(it) if self.may_promote(it.to) && now_ms >= it.frozen_until_ms => self.promote(it.to),
            Some(it) if !self.may_promote(it.to) && (is_heard || it.kind == MigrationKind::Promote) => {
                self.roll_back()
            }
            None if is_heard && !self.founding => self.repair(primary),
            Some(_) | None => {}
        }
    }

    fn make_only_primary(&mut self, node: usize) {
        self.abort();
        if let Some(old) = self.primary() {
            self.nodes[old].role = Some(if self.lost { Role::Learner } else { Role::Replica });
        }
        self.nodes[node].role = Some(Role::Primary);
        (self.in_sync, self.version, self.epoch, self.lost) =
            ([node].into(), self.version + 1, self.epoch + 1, false);
    }

    /// Retires surplus and stray copies, and adds missing ones.
    fn repair(&mut self, primary: usize) {
        let copies = (0..NODES).filter(|node| self.has_copy(*node)).count();
        let learner = self.find(|_, row| row.role == Some(Role::Learner));
        let surplus = learner.or(self.find(|node, _| self.has_copy(node) && node != primary));
        let stray = self.find(|_, row| row.role.is_none() && row.listed.flatten().is_some());
        if let Some(node) = surplus.filter(|_| copies > self.factor) {
            self.demote(node, Role::Retiring);
        } else if let Some(node) = learner.or(self.find(|_, row| row.role.is_none() && copies < self.factor))
        {
            self.migrate(None, node);
        } else if let Some(node) = stray.filter(|_| self.migrations % 4 == 3) {
            // Not at once, so that a stray copy may also become a target.
            self.demote(node, Role::Retiring);
        }
    }

    /// Restores the control nodes, which then know no incarnation.
    pub(super) fn restore(&mut self) {
        (self.is_suspended, self.migration) = (true, None);
        for row in &mut self.nodes {
            (row.incarnation, row.listed, row.role) = (row.incarnation + 1, None, None);
        }
    }

    /// Makes the listed copy with the highest epoch the primary.
    pub(super) fn resume(&mut self, is_candidate: impl Fn(usize) -> bool) {
        let rank = |node: &usize| {
            let held = self.nodes[*node].listed.flatten().filter(|_| is_candidate(*node));
            (held.map(|held| (!held.filling, held.epoch)), self.in_sync.contains(node))
        };
        let best = (0..NODES).max_by_key(rank).unwrap();
        (self.is_suspended, self.epoch) = (false, self.epoch + 1_000);
        self.make_only_primary(best);
    }
}
