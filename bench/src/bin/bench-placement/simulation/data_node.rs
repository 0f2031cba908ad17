//! A simulated data node. It stores nothing. Apart from copying, it does its part of a migration or a split at once.

use std::collections::{BTreeMap, BTreeSet};

use rand::RngExt;
use ruvector_cluster::unstable::metadata::{Answer, Command, Metadata, ShardRow};
use ruvector_cluster::unstable::{Heartbeat, Observed, handle_heartbeat};
use ruvector_cluster_protocol::ids::{NodeId, ShardId};
use ruvector_cluster_protocol::wire::{
    CollectionDisk, CollectionMemory, CollectionsReport, HalvesReport, HeartbeatRequest, HeldShard,
    InSyncMember, InSyncProposal, MemoryReport, Phase, Report, Role, SplitPhase, SplitReport,
};

use super::{DAY_MS, Simulation, thousandths};
use crate::workload::{GIB, Machine, VECTOR_BYTES};

/// The memory that a node uses without any copy.
const BASE_MEMORY_BYTES: f64 = GIB;
/// The largest relative errors of a noisy heartbeat.
const RATE_NOISE: f64 = 0.2;
const SIZE_NOISE: f64 = 0.005;

#[derive(Clone)]
pub(crate) struct DataNode {
    pub(crate) id: NodeId,
    pub(crate) machine: Machine,
    /// The share of its disk that was in use at its last heartbeat.
    pub(crate) disk_use: f64,
    /// This many of its next heartbeats list no copies.
    pub(super) partial_heartbeats: usize,
    held: BTreeSet<ShardId>,
    /// When it last deleted each shard.
    deleted_ms: BTreeMap<ShardId, u64>,
}

impl DataNode {
    pub(super) fn new(id: NodeId, machine: Machine) -> Self {
        let (held, deleted_ms) = (BTreeSet::new(), BTreeMap::new());
        Self { id, machine, disk_use: 0.0, partial_heartbeats: 0, held, deleted_ms }
    }
}

impl Simulation {
    /// Lets a node install its assignments, and send a heartbeat and its reports.
    pub(super) fn run_node(&mut self, number: usize) {
        let id = self.nodes[number].id.clone();
        let roles: Vec<(ShardId, Role)> = self.metadata.roles_of(&id).collect();
        self.install(number, &roles);

        let (request, now) = (self.heartbeat(number), self.now());
        let incarnation = request.incarnation;
        let heartbeat = Heartbeat::new(&self.metadata, &id, request, now);
        handle_heartbeat(&self.metadata, &mut self.view, &mut Observed::default(), heartbeat, now.boot_ms)
            .unwrap();

        let reports = self.reports(&id, &roles);
        if reports.is_empty() {
            return;
        }
        let command = Command::Reports { node: id.clone(), incarnation, reports: reports.clone() };
        let Answer::Reported { results } = self.apply(command).unwrap() else {
            panic!("reports return their results")
        };
        for (report, _) in reports.iter().zip(results).filter(|(_, result)| result.accepted) {
            self.view.observe_report(&id, report, self.now_ms);
        }
    }

    /// Creates and deletes the node's copies, and counts the transfers.
    fn install(&mut self, number: usize, roles: &[(ShardId, Role)]) {
        let node = &mut self.nodes[number];
        for (shard, _) in roles.iter().filter(|(id, role)| *role == Role::Learner && !node.held.contains(id))
        {
            let is_return =
                node.deleted_ms.get(shard).is_some_and(|deleted_ms| self.now_ms - deleted_ms < DAY_MS);
            self.tally.transfers += 1;
            self.tally.returns += u64::from(is_return);
        }
        let held: BTreeSet<ShardId> =
            roles.iter().filter(|(_, role)| *role != Role::Retiring).map(|(shard, _)| *shard).collect();
        for shard in node.held.difference(&held) {
            node.deleted_ms.insert(*shard, self.now_ms);
        }
        node.held = held;
    }

    fn heartbeat(&mut self, number: usize) -> HeartbeatRequest {
        let DataNode { id, held, .. } = &self.nodes[number];
        let sizes: Vec<f64> = held.iter().map(|shard| self.held_bytes(id, *shard)).collect();
        let Self { metadata, nodes, collections, collection_ids, shards, noise, heartbeats, .. } = self;
        let node = &mut nodes[number];
        let mut noisy = |value: f64, error: f64| match noise.as_mut() {
            Some(rng) => {
                value * (0..*heartbeats).map(|_| rng.random_range(1.0 - error..1.0 + error)).sum::<f64>()
                    / f64::from(*heartbeats)
            }
            None => value,
        };
        let (mut memory_bytes, mut disk_bytes) = (BASE_MEMORY_BYTES, node.machine.other_files_bytes);
        let (mut copies, mut held_collections) = (Vec::new(), BTreeSet::new());
        for (id, bytes) in node.held.iter().zip(sizes) {
            let (shard, row) = (shards[id], metadata.shard(*id).unwrap());
            let collection = collections[shard.collection];
            let bytes = noisy(bytes, SIZE_NOISE);
            let reads_per_s = if row.primary.as_ref() == Some(&node.id) { shard.reads_per_s } else { 0.0 };
            memory_bytes += bytes * collection.memory_ratio;
            disk_bytes += bytes * collection.disk_ratio;
            held_collections.insert(shard.collection);
            copies.push(HeldShard {
                id: *id,
                epoch: row.epoch,
                size_bytes: bytes as u64,
                vectors: (bytes / VECTOR_BYTES) as u64,
                reads_per_s: thousandths(noisy(reads_per_s * collection.activity, RATE_NOISE)),
                writes_per_s: thousandths(noisy(shard.writes_per_s * collection.activity, RATE_NOISE)),
                ..HeldShard::default()
            });
        }
        let is_partial = node.partial_heartbeats > 0;
        node.partial_heartbeats = node.partial_heartbeats.saturating_sub(1);
        node.disk_use = disk_bytes / node.machine.disk_bytes;

        // The casts saturate, so an overfull node reports that nothing is free.
        let total_bytes = node.machine.memory_bytes;
        let mut memory = MemoryReport::new((total_bytes - memory_bytes) as u64, total_bytes as u64);
        memory.holds_copies = true;
        let incarnation = metadata.node(&node.id).unwrap().incarnation;
        let listed = if is_partial { Vec::new() } else { copies };
        let mut request = HeartbeatRequest::new(incarnation, metadata.revision(), listed);
        for index in held_collections {
            let (id, collection) = (collection_ids[index], collections[index]);
            memory.collections.push(CollectionMemory::new(id, thousandths(collection.memory_ratio)));
            request.disk_ratios.push(CollectionDisk::new(id, thousandths(collection.disk_ratio)));
        }
        request.partial = is_partial;
        request.memory = Some(memory);
        request.disk_total_bytes = Some(node.machine.disk_bytes as u64);
        request.disk_free_bytes = Some((node.machine.disk_bytes - disk_bytes) as u64);
        request.collections = Some(CollectionsReport::default());
        request.splits = Some(split_report(metadata, &node.held));
        request.enforces_min_in_sync = true;
        request
    }

    fn reports(&self, node: &NodeId, roles: &[(ShardId, Role)]) -> Vec<Report> {
        let mut reports = Vec::new();
        for (id, role) in roles {
            let shard = self.metadata.shard(*id).unwrap();
            if *role == Role::Retiring {
                reports.push(Report { retired: true, ..Report::new(*id, shard.epoch) });
                continue;
            }
            reports.extend(self.migration_report(node, shard));
            if *role == Role::Primary {
                reports.extend(self.in_sync_report(shard));
            }
        }
        reports
    }

    /// Returns the primary's proposal of an in-sync set with all its running copies, if one is needed.
    fn in_sync_report(&self, shard: &ShardRow) -> Option<Report> {
        let migration = shard.migration.and_then(|id| self.metadata.migration(id));
        let admitted = migration.filter(|row| row.phase == Phase::Admitting).and_then(|row| row.to.as_ref());
        let kept = shard.learners.iter().filter(|learner| shard.in_sync.contains(learner));
        let mut members: BTreeSet<&NodeId> = shard.full_copies().chain(admitted).chain(kept).collect();
        members.retain(|id| self.nodes.iter().any(|node| node.id == **id));
        if members.iter().copied().eq(&shard.in_sync) && !shard.founding {
            return None;
        }
        let member = |node: &NodeId| InSyncMember {
            node: node.clone(),
            incarnation: self.metadata.node(node).unwrap().incarnation,
        };
        let members = members.into_iter().map(member).collect();
        Some(Report {
            migration: migration.map(|row| row.id),
            phase: migration.map(|row| row.phase),
            in_sync_set: Some(InSyncProposal { if_version: shard.in_sync_version, members }),
            ..Report::new(shard.id, shard.epoch)
        })
    }

    /// Reports on the phase of the shard's migration, if that waits for `node`.
    fn migration_report(&self, node: &NodeId, shard: &ShardRow) -> Option<Report> {
        let row = self.metadata.migration(shard.migration?)?;
        let is_target = row.to.as_ref() == Some(node);
        let is_primary = shard.primary.as_ref() == Some(node);
        let is_awaited = match row.phase {
            Phase::Preparing => (is_target && !row.target_ready) || (is_primary && !row.primary_ready),
            Phase::Copying => is_target,
            Phase::HandingOver => is_primary,
            Phase::Queued | Phase::Admitting | Phase::Done | Phase::Aborted => false,
        };
        let mut report = Report {
            migration: Some(row.id),
            phase: Some(row.phase),
            done: true,
            ..Report::new(shard.id, row.epoch)
        };
        if row.phase == Phase::Copying {
            let total_bytes = self.shards[&shard.id].bytes as u64;
            let copied_bytes = total_bytes.min(self.copied_by(row.id).ceil() as u64);
            report.bytes_total = Some(total_bytes);
            report.bytes_done = Some(copied_bytes);
            report.done = copied_bytes == total_bytes;
        }
        is_awaited.then_some(report)
    }
}

/// Reports the halves of the copy that the node divides as built.
fn split_report(metadata: &Metadata, held: &BTreeSet<ShardId>) -> SplitReport {
    let mut splits = metadata.active_splits();
    let dividing = splits.find(|(id, split)| split.phase == SplitPhase::Dividing && held.contains(id));
    let mut report = SplitReport::default();
    report.halves = dividing.map(|(_, split)| {
        let mut halves = HalvesReport::default();
        halves.into = split.into;
        halves
    });
    report
}
