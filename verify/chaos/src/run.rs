//! The main loop of a chaos run. Each period injects one or two faults under load, heals them, and waits for the cluster to
//! recover.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use tokio::time::Instant;

use crate::cluster::{Cluster, Plan};
use crate::disk::SmallDisk;
use crate::faults::{Faults, Kind};
use crate::load::{DATA_NODES, Load};
use crate::record::{Recorder, Trace};
use crate::summary::Summary;
use crate::vectors::VectorNodes;
use ruvector_cluster_witness::Chance;

/// Maximum interval between two checks of the history.
const STRETCH: Duration = Duration::from_secs(300);
/// The interval between progress messages.
const PROGRESS_EVERY: Duration = Duration::from_secs(10);

/// Faults that an older build can't tolerate. They are skipped in a mixed-version cluster, with the reason.
const NOT_IN_MIXED: [(Kind, &str); 2] = [
    (
        Kind::MemberReplaced,
        "while the older build's node is away, the cluster goes on to commands that it does not know",
    ),
    (
        Kind::Partial,
        "a leader of commit 1089ecb that lost its quorum keeps those that it reaches from voting",
    ),
];

/// The default maximum number of voters.
const MAX_VOTERS: usize = 5;
/// Faults that need a free voter slot.
const NOT_IN_LARGE: [(Kind, &str); 2] = [
    (Kind::MemberAdded, "no more than 5 control nodes vote"),
    (Kind::MemberRemoved, "no control node was added"),
];

/// The configuration of a run.
pub(crate) struct Task {
    pub(crate) seed: u64,
    pub(crate) duration: Duration,
    pub(crate) kinds: Vec<Kind>,
    pub(crate) clients: u32,
    /// The control node binaries, assigned round-robin.
    pub(crate) programs: Vec<PathBuf>,
    /// The data node binaries, assigned round-robin. If empty, data nodes run in this process and store nothing.
    pub(crate) vector_programs: Vec<PathBuf>,
    /// Number of control nodes that bootstrap the cluster.
    pub(crate) control_nodes: usize,
    /// Where nodes keep their files and logs.
    pub(crate) work: PathBuf,
    /// Extra flags for every control node.
    pub(crate) flags: Vec<String>,
}

/// Runs the task.
///
/// # Errors
/// If the cluster does not come up, or a process can't be started.
pub(crate) async fn run(task: &Task) -> Result<Summary> {
    let recorder = Recorder::new(Trace::to(&task.work.join("trace.log"))?);
    let chance = Chance::new(task.seed);
    let (programs, work, flags) = (task.programs.clone(), task.work.clone(), task.flags.clone());
    let plan = Plan { programs, work, founders: task.control_nodes, spares: 1, flags };
    let mut cluster = Cluster::prepare(plan, recorder.clone()).await?;
    let mut kinds = task.kinds.clone();
    let mut not_permitted = Vec::new();
    if kinds.contains(&Kind::DiskFull) {
        match SmallDisk::mount(&task.work.join("small-disk")) {
            Ok(disk) => cluster.disk = Some(disk),
            Err(why) => {
                kinds.retain(|kind| *kind != Kind::DiskFull);
                not_permitted.push(format!("{}: {why}", Kind::DiskFull.name()));
            }
        }
    }
    let (is_mixed, is_large) = (task.programs.len() > 1, task.control_nodes >= MAX_VOTERS);
    let left_out = NOT_IN_MIXED.iter().filter(|_| is_mixed).chain(NOT_IN_LARGE.iter().filter(|_| is_large));
    for (left_out, why) in left_out {
        if kinds.contains(left_out) {
            kinds.retain(|kind| kind != left_out);
            not_permitted.push(format!("{}: {why}", left_out.name()));
        }
    }
    if task.vector_programs.is_empty() {
        kinds.retain(|kind| !kind.is_of_data());
    } else {
        let coordinators: Vec<String> = cluster.members().iter().map(|node| cluster.addr(*node)).collect();
        let nodes =
            VectorNodes::prepare(DATA_NODES, &task.vector_programs, &coordinators, &task.work, &recorder);
        cluster.vectors = Some(nodes);
    }
    anyhow::ensure!(!kinds.is_empty(), "no fault is left to be tried: {}", not_permitted.join("; "));
    println!("seed {}, files in {}", task.seed, task.work.display());
    cluster.heal()?;
    cluster.wait_until_it_serves().await;
    let load = Load::start(&cluster, task.clients, chance.fork()).await?;
    let faults = Faults::new(chance.fork());
    let begun = Instant::now();
    let mut run = Run { cluster, load, faults, chance, kinds, begun, printed_at: begun };
    let mut found = Vec::new();
    while found.is_empty() && begun.elapsed() < task.duration {
        run.stretch(begun + task.duration).await?;
        found = run.end_stretch().await?;
    }
    Ok(Summary::of(recorder.so_far(), &run.faults, &run.load.looks, found, not_permitted, begun.elapsed()))
}

struct Run {
    cluster: Cluster,
    load: Load,
    faults: Faults,
    chance: Chance,
    kinds: Vec<Kind>,
    begun: Instant,
    printed_at: Instant,
}

impl Run {
    async fn stretch(&mut self, deadline: Instant) -> Result<()> {
        let deadline = deadline.min(Instant::now() + STRETCH);
        self.load.begin_stretch()?;
        while Instant::now() < deadline && !self.cluster.recorder.is_broken() {
            self.period().await?;
            self.print_progress();
        }
        Ok(())
    }

    async fn end_stretch(&mut self) -> Result<Vec<ruvector_cluster_check::Violation>> {
        if self.cluster.recorder.is_broken() {
            // The run has already failed, so return its violations without reading the registers back.
            return Ok(self.cluster.recorder.so_far().violations);
        }
        self.load.end_stretch(&mut self.cluster).await
    }

    /// Injects one or two faults, then heals them.
    async fn period(&mut self) -> Result<()> {
        self.chance.wait_ms(100, 800).await;
        self.cluster.recorder.disturbed(true);
        let first = self.chance.pick(&self.kinds).cloned();
        for kind in first.into_iter().chain(self.second(first)) {
            self.faults.begin(&mut self.cluster, kind).await?;
            if !kind.is_of_members() {
                self.chance.wait_ms(100, 2_500).await;
            }
            self.cluster.check_processes();
        }
        self.cluster.heal()?;
        if self.cluster.wait_until_it_serves().await {
            self.cluster.recorder.disturbed(false);
        }
        Ok(())
    }

    fn second(&self, first: Option<Kind>) -> Option<Kind> {
        let alone = first.is_none_or(Kind::is_of_members) || self.chance.per_mille(500);
        let second = self.chance.pick(&self.kinds).cloned().filter(|kind| !alone && !kind.is_of_members());
        // `Partial` requires a connected majority, which another fault may remove.
        second.filter(|kind| *kind != Kind::Partial)
    }

    fn print_progress(&mut self) {
        if self.printed_at.elapsed() < PROGRESS_EVERY {
            return;
        }
        self.printed_at = Instant::now();
        let (operations, elections) = (self.cluster.recorder.operations(), self.load.looks.elections());
        let faults: u64 = self.faults.counts.values().sum();
        let seconds = self.begun.elapsed().as_secs();
        println!("{seconds:>5} s  {operations} operations, {faults} faults, {elections} elections");
    }
}
