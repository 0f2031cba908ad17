mod polls;

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use ruvector_cluster_protocol::control::ControlOptions;
use ruvector_cluster_protocol::control::scripted::{Request, Response, Scripted, problem};
use ruvector_cluster_protocol::ids::{Epoch, NodeId, Thousandths};
use ruvector_cluster_protocol::wire::{
    AssignmentsResponse, HeartbeatRequest, HeartbeatResponse, ReportsRequest, Role,
};

use super::*;

/// A boot clock that only the test moves.
#[derive(Default)]
struct ManualClock(AtomicU64);

impl Clock for ManualClock {
    fn boot_ms(&self) -> u64 {
        self.0.load(Ordering::SeqCst)
    }
    fn wall_ms(&self) -> u64 {
        0
    }
}

/// The state of the scripted control node.
#[derive(Default)]
struct Control {
    incarnation: AtomicU64,
    generation: AtomicU64,
    /// The revision that grants name.
    assigned: AtomicU64,
    /// The revision of the assignments that it serves.
    published: AtomicU64,
    pending: AtomicU64,
    /// The heartbeat interval, if longer than 20 ms. The timeouts of heartbeats follow from it.
    interval_ms: AtomicU64,
    /// How many registrations fail. The last of them is rejected with 409, the others get 503.
    failing: AtomicU64,
    /// Heartbeats are answered with 503 while it is not 0.
    rejecting: AtomicU64,
    /// The number, counted from 1, of the control node that hangs: its connections stay open, and it never responds.
    paused: AtomicU64,
    /// Requests for assignments get no response.
    withholds_assignments: AtomicBool,
    /// The node's lease, and whether it was still valid each time the node reported its stop.
    lease: Mutex<Option<LeaseWatch>>,
    ran_as_it_stopped: Mutex<Vec<bool>>,
}

#[derive(Default)]
struct Host {
    generation: AtomicU64,
    /// The read rate of its one copy, in thousandths per second.
    reads: AtomicU64,
    /// Whether there is another copy, of shard 4.
    has_another: AtomicBool,
    begun: Mutex<Vec<u64>>,
    installed: Mutex<Vec<AssignmentUpdate>>,
    results: Mutex<Vec<(Report, ReportResult)>>,
    /// If set, the host sends a report as soon as a session starts.
    reporter: Mutex<Option<Reporter>>,
    /// Which of `finish` and `pause` were called.
    calls: Mutex<Vec<&'static str>>,
}

#[async_trait]
impl ShardHost for Host {
    fn generation(&self) -> u64 {
        self.generation.load(Ordering::SeqCst)
    }
    async fn save_generation(&self, generation: u64) -> Result<(), HostError> {
        self.generation.store(generation, Ordering::SeqCst);
        Ok(())
    }
    async fn finish(&self, _: bool) {
        self.calls.lock().unwrap().push("finish");
    }
    async fn pause(&self) {
        self.calls.lock().unwrap().push("pause");
    }
    async fn begin(&self, incarnation: Incarnation) {
        self.begun.lock().unwrap().push(incarnation.0);
        if let Some(reporter) = self.reporter.lock().unwrap().as_ref() {
            assert!(reporter.send(incarnation, 0, Report::new(ShardId(7), Epoch(1))));
        }
    }
    async fn install(&self, update: &AssignmentUpdate) -> Result<(), HostError> {
        self.installed.lock().unwrap().push(update.clone());
        Ok(())
    }
    fn held(&self) -> Vec<HeldShard> {
        let reads_per_s = Thousandths(self.reads.load(Ordering::SeqCst));
        let held =
            HeldShard { id: ShardId(3), epoch: Epoch(1), position: 9, reads_per_s, ..HeldShard::default() };
        let another = HeldShard { id: ShardId(4), ..HeldShard::default() };
        [held].into_iter().chain(self.has_another.load(Ordering::SeqCst).then_some(another)).collect()
    }
    fn disk_free_bytes(&self) -> Option<u64> {
        None
    }
    async fn reported(&self, _: u64, report: &Report, result: &ReportResult) {
        self.results.lock().unwrap().push((report.clone(), result.clone()));
    }
}

/// Accepts all reports, unless the first is about the highest shard id.
fn results_of(request: &ReportsRequest) -> Response {
    if request.reports[0].shard == ShardId(u32::MAX) {
        return problem(422, "invalid");
    }
    let results = vec![r#"{"accepted":true}"#; request.reports.len()].join(",");
    Response::Json(200, format!(r#"{{"revision":1,"results":[{results}]}}"#))
}

impl Control {
    fn register(&self, generation: u64) -> Response {
        match self.failing.load(Ordering::SeqCst) {
            0 => {}
            left => {
                self.failing.fetch_sub(1, Ordering::SeqCst);
                return if left > 1 { problem(503, "no_leader") } else { problem(409, "node_alive") };
            }
        }
        let incarnation = self.incarnation.fetch_add(1, Ordering::SeqCst) + 1;
        let interval_ms = self.interval_ms.load(Ordering::SeqCst).max(20);
        let node = r#"{"id":"d1","addr":"h:1","store_id":"s","zone":null,"rack":null,"labels":{},"capacity":1,
                "capacity_bytes":null,"status":"alive","intent":"schedulable","incarnation":1,"shards":[],"primaries":0,
                "size_bytes":null,"last_heartbeat":null,"revision":1}"#;
        Response::Json(
            200,
            format!(
                r#"{{"node":{node},"incarnation":{incarnation},"lease_ms":1000,"heartbeat_interval_ms":{interval_ms},
                    "generation":{generation},"revision":1,"assigned_revision":1}}"#
            ),
        )
    }

    fn answer(&self, request: &Request) -> Response {
        let (incarnation, generation) =
            (self.incarnation.load(Ordering::SeqCst), self.generation.load(Ordering::SeqCst));
        let published = self.published.load(Ordering::SeqCst);
        if request.method == "PUT" {
            return self.register(generation);
        }
        if request.target.contains("/assignments") {
            let waits = request.target.contains(&format!("since={published}&"))
                && !request.target.contains("wait_ms=0");
            if waits || self.withholds_assignments.load(Ordering::SeqCst) {
                return Response::Silence;
            }
            let answer = AssignmentsResponse {
                generation,
                revision: Revision(published),
                node: NodeId::new("d1").unwrap(),
                incarnation: Incarnation(incarnation),
                full: true,
                assignments: vec![assignment(published)],
                removed: vec![],
                splits: Vec::new(),
                state_id: None,
                min_in_sync: None,
                min_in_sync_mode: None,
                collections: Vec::new(),
            };
            return Response::Json(200, serde_json::to_string(&answer).unwrap());
        }
        if request.target.ends_with("/history") {
            return Response::Json(200, format!(r#"{{"generation":{generation}}}"#));
        }
        if request.target.ends_with("/reports") {
            return results_of(&serde_json::from_str(&request.body).unwrap());
        }
        let beat: HeartbeatRequest = serde_json::from_str(&request.body).unwrap();
        if beat.incarnation != Incarnation(incarnation) {
            return problem(409, "stale_incarnation");
        }
        if self.rejecting.load(Ordering::SeqCst) > 0 {
            return problem(503, "no_leader");
        }
        let stops = request.body.contains(r#""stopped":true"#);
        if let Some(lease) = self.lease.lock().unwrap().as_ref().filter(|_| stops) {
            self.ran_as_it_stopped.lock().unwrap().push(lease.runs());
        }
        let mut answer = HeartbeatResponse {
            lease_ms: if stops { 0 } else { 1_000 },
            assigned_revision: Revision(self.assigned.load(Ordering::SeqCst)),
            generation,
            revision: Revision(published),
            ..HeartbeatResponse::default()
        };
        answer.pending_revision = Some(Revision(self.pending.load(Ordering::SeqCst)))
            .filter(|pending| *pending > beat.installed_revision);
        Response::Json(200, serde_json::to_string(&answer).unwrap())
    }
}

fn assignment(epoch: u64) -> Assignment {
    Assignment {
        shard: ShardId(3),
        epoch: Epoch(epoch),
        founding: false,
        role: Role::Primary,
        in_sync_version: 1,
        min_in_sync: None,
        complete: None,
        in_sync: vec![],
        copies: vec![],
        migration: None,
    }
}

struct Rig {
    control: Arc<Control>,
    node: Scripted,
    /// Other control nodes of the same cluster.
    others: Vec<Scripted>,
    host: Arc<Host>,
    clock: Arc<ManualClock>,
    lease: LeaseWatch,
    reporter: Reporter,
    shutdown: CancellationToken,
    agent: tokio_util::task::AbortOnDropHandle<Result<(), AgentError>>,
}

async fn rig() -> Rig {
    rig_with(0, 15_000, 1).await
}

/// Starts `count` control nodes. `failing` is as in [`Control`]. Calls time out after `deadline_ms`.
async fn rig_with(failing: u64, deadline_ms: u64, count: u64) -> Rig {
    let control = Arc::new(Control::default());
    for field in [&control.generation, &control.assigned, &control.published] {
        field.store(1, Ordering::SeqCst);
    }
    control.failing.store(failing, Ordering::SeqCst);
    let mut nodes = Vec::new();
    for number in 1..=count {
        let script = control.clone();
        let is_paused = move |script: &Control| script.paused.load(Ordering::SeqCst) == number;
        let respond = move |request: &Request| {
            if is_paused(&script) { Response::Silence } else { script.answer(request) }
        };
        nodes.push(Scripted::start(respond).await);
    }
    let (host, clock) = (Arc::new(Host::default()), Arc::new(ManualClock(AtomicU64::new(5_000))));
    let lease = LeaseWatch::new(clock.clone());
    let (reporter, outbox) = Outbox::new();
    let registration =
        serde_json::from_str(r#"{"addr":"h:1","store_id":"s"}"#).expect("the required fields are there");
    let config = AgentConfig::new(NodeId::new("d1").unwrap(), registration);
    *host.reporter.lock().unwrap() = (failing > 0).then_some(reporter.clone());
    let options = ControlOptions {
        deadline_ms,
        ..ControlOptions::new(nodes.iter().map(|node| node.addr.to_string()).collect())
    };
    let client = ControlClient::new(options).unwrap();
    let agent = Agent::new(config, client, host.clone(), clock.clone(), lease.clone(), outbox);
    let shutdown = CancellationToken::new();
    *control.lease.lock().unwrap() = Some(lease.clone());
    let agent = tokio_util::task::AbortOnDropHandle::new(tokio::spawn(agent.run(shutdown.clone())));
    Rig { control, node: nodes.remove(0), others: nodes, host, clock, lease, reporter, shutdown, agent }
}

async fn until(what: &str, condition: impl Fn() -> bool) {
    for _ in 0..1_000 {
        if condition() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    panic!("in vain: {what}");
}

#[tokio::test]
async fn lease_starts_with_first_grant_and_expires() {
    let rig = rig().await;
    until("a lease", || rig.lease.runs()).await;
    assert_eq!(rig.lease.until_ms(), 6_000);
    rig.clock.0.store(5_700, Ordering::SeqCst);
    until("an extension", || rig.lease.until_ms() == 6_700).await;
    // From here on, grants have no effect: they name a revision that is never published.
    rig.control.assigned.store(50, Ordering::SeqCst);
    let beats = rig.node.requests().len();
    until("two more requests", || rig.node.requests().len() > beats + 1).await;
    rig.clock.0.store(6_699, Ordering::SeqCst);
    assert!(rig.lease.runs());
    rig.clock.0.store(6_700, Ordering::SeqCst);
    assert!(!rig.lease.runs());
}

#[tokio::test]
async fn later_heartbeats_list_only_changes() {
    let rig = rig().await;
    let beats = || -> Vec<HeartbeatRequest> {
        let requests = rig.node.requests();
        let beats = requests.iter().filter(|request| request.target.ends_with("/heartbeat"));
        beats.map(|request| serde_json::from_str(&request.body).unwrap()).collect()
    };
    until("three partial heartbeats", || beats().iter().filter(|beat| beat.partial).count() >= 3).await;
    assert!(!beats()[0].partial);
    assert_eq!(beats()[0].copies().len(), 1);
    assert!(
        beats().iter().skip_while(|beat| !beat.partial).all(|beat| beat.partial && beat.copies().is_empty())
    );
}

/// A control node may have applied a heartbeat whose response was lost. Comparing only with the last acknowledged rate would
/// leave that heartbeat's rate in place for up to a minute.
#[tokio::test]
async fn unanswered_listing_is_corrected() {
    let rig = rig().await;
    until("a lease", || rig.lease.runs()).await;
    let rates = || -> Vec<u64> {
        let requests = rig.node.requests();
        let beats = requests.iter().filter(|request| request.target.ends_with("/heartbeat"));
        let beats = beats.map(|request| serde_json::from_str::<HeartbeatRequest>(&request.body).unwrap());
        beats.flat_map(|beat| beat.copies().to_vec()).map(|held| held.reads_per_s.0).collect()
    };
    until("the first list", || rates().last() == Some(&0)).await;
    rig.control.rejecting.store(1, Ordering::SeqCst);
    rig.host.reads.store(5_000, Ordering::SeqCst);
    until("a rate", || rates().last() == Some(&5_000)).await;
    rig.host.reads.store(0, Ordering::SeqCst);
    until("its fall", || rates().last() == Some(&0)).await;
    rig.control.rejecting.store(0, Ordering::SeqCst);
    let beats = rig.node.requests().len();
    until("more heartbeats", || rig.node.requests().len() > beats + 4).await;
    assert_eq!(rates().last(), Some(&0));
}

/// The control nodes may have applied the heartbeat, and would keep the copy in their list.
#[tokio::test]
async fn copy_from_unanswered_heartbeat_is_withdrawn() {
    let rig = rig().await;
    let last = || {
        let requests = rig.node.requests();
        let last = requests.iter().rfind(|request| request.target.ends_with("/heartbeat")).unwrap();
        let beat: HeartbeatRequest = serde_json::from_str(&last.body).unwrap();
        (beat.partial, beat.copies().iter().map(|held| held.id.0).collect::<Vec<_>>())
    };
    until("a lease", || rig.lease.runs()).await;
    rig.control.rejecting.store(1, Ordering::SeqCst);
    rig.host.has_another.store(true, Ordering::SeqCst);
    until("another copy", || last() == (true, vec![4])).await;
    rig.host.has_another.store(false, Ordering::SeqCst);
    until("a whole list", || last() == (false, vec![3])).await;
}

/// A copy that is deleted and recreated between two heartbeats looks unchanged. The leader has forgotten it, so without a full
/// list a hand-over to it would wait for a minute.
#[tokio::test]
async fn deletion_report_triggers_full_listing() {
    let rig = rig().await;
    let full = || {
        let requests = rig.node.requests();
        let beats = requests.iter().filter(|request| request.target.ends_with("/heartbeat"));
        let beats = beats.map(|request| serde_json::from_str::<HeartbeatRequest>(&request.body).unwrap());
        beats.filter(|beat| !beat.partial && beat.copies().len() == 1).count()
    };
    let is_partial = |request: &Request| request.body.contains(r#""partial":true"#);
    until("an acknowledged list", || rig.node.requests().iter().any(is_partial)).await;
    let listed = full();
    let retired = Report { retired: true, ..Report::new(ShardId(3), Epoch(1)) };
    assert!(rig.reporter.send(Incarnation(1), 0, retired));
    until("another list", || full() > listed).await;
}

#[tokio::test]
async fn unknown_incarnation_triggers_registration() {
    let rig = rig().await;
    until("a lease", || rig.lease.runs()).await;
    rig.control.incarnation.store(7, Ordering::SeqCst);
    until("another session", || rig.lease.incarnation() == Incarnation(8) && rig.lease.runs()).await;
    assert_eq!(*rig.host.begun.lock().unwrap(), vec![1, 8]);
}

#[tokio::test]
async fn lower_generation_is_ignored_and_higher_is_saved() {
    let rig = rig().await;
    until("a lease", || rig.lease.runs()).await;
    assert_eq!(rig.host.generation(), 1);
    rig.control.generation.store(0, Ordering::SeqCst);
    let beats = rig.node.requests().len();
    until("heartbeats", || rig.node.requests().len() > beats + 3).await;
    rig.clock.0.store(5_900, Ordering::SeqCst);
    let beats = rig.node.requests().len();
    until("heartbeats", || rig.node.requests().len() > beats + 3).await;
    assert_eq!(rig.lease.until_ms(), 6_000, "not extended");
    rig.control.generation.store(4, Ordering::SeqCst);
    until("an extension", || rig.lease.until_ms() == 6_900).await;
    assert_eq!(rig.host.generation(), 4);
}

#[tokio::test]
async fn reports_keep_order_and_old_sessions_are_dropped() {
    let rig = rig().await;
    until("a session", || rig.lease.incarnation() == Incarnation(1)).await;
    assert!(rig.reporter.send(Incarnation(0), 0, Report::new(ShardId(1), Epoch(1))));
    for shard in 2..5 {
        assert!(rig.reporter.send(Incarnation(1), 0, Report::new(ShardId(shard), Epoch(1))));
    }
    until("results", || rig.host.results.lock().unwrap().len() == 3).await;
    let shards: Vec<u32> =
        rig.host.results.lock().unwrap().iter().map(|(report, _)| report.shard.0).collect();
    assert_eq!(shards, vec![2, 3, 4]);
}

#[tokio::test]
async fn report_in_a_rejected_batch_gets_a_result() {
    let rig = rig().await;
    until("a session", || rig.lease.incarnation() == Incarnation(1)).await;
    assert!(rig.reporter.send(Incarnation(1), 0, Report::new(ShardId(u32::MAX), Epoch(1))));
    until("a result", || !rig.host.results.lock().unwrap().is_empty()).await;
    assert_eq!(rig.host.results.lock().unwrap()[0].1.code.as_deref(), Some("outcome_unknown"));
}

#[tokio::test]
async fn registration_reuses_key_unless_rejected() {
    let rig = rig_with(4, 60, 1).await;
    until("a session", || rig.lease.incarnation() == Incarnation(1)).await;
    let requests = rig.node.requests();
    let keys: Vec<Option<&str>> = requests
        .iter()
        .filter(|request| request.method == "PUT")
        .map(|request| request.key.as_deref())
        .collect();
    assert_eq!(keys.len(), 5);
    assert!(keys[..4].iter().all(|key| key.is_some() && *key == keys[0]), "{keys:?}");
    assert_ne!(keys[4], keys[0]);
}

#[tokio::test]
async fn report_at_session_start_gets_result() {
    let rig = rig_with(1, 15_000, 1).await;
    until("a result", || !rig.host.results.lock().unwrap().is_empty()).await;
    assert_eq!(rig.host.results.lock().unwrap()[0].0.shard, ShardId(7));
}

#[tokio::test]
async fn stop_is_reported_after_lease_ends() {
    let rig = rig().await;
    // So that the report does not time out. The agent has not registered yet, since the runtime has one thread.
    rig.control.interval_ms.store(4_000, Ordering::SeqCst);
    until("a lease", || rig.lease.runs()).await;
    rig.host.calls.lock().unwrap().clear();
    rig.shutdown.cancel();
    rig.agent.await.unwrap().unwrap();
    assert_eq!(*rig.control.ran_as_it_stopped.lock().unwrap(), [false]);
    assert_eq!(rig.host.calls.lock().unwrap()[..2], ["finish", "pause"]);
}

#[tokio::test]
async fn stop_report_is_retried_for_longer_than_a_heartbeat() {
    let rig = rig().await;
    rig.control.interval_ms.store(400, Ordering::SeqCst);
    until("a lease", || rig.lease.runs()).await;
    rig.control.rejecting.store(1, Ordering::SeqCst);
    let begun = tokio::time::Instant::now();
    rig.shutdown.cancel();
    rig.agent.await.unwrap().unwrap();
    assert!(begun.elapsed() >= Duration::from_millis(1_500));
    assert!(rig.node.requests().iter().any(|request| request.body.contains(r#""stopped":true"#)));
}

/// A node that stops does not wait for control nodes that are gone.
#[tokio::test]
async fn node_stops_without_control_nodes() {
    let rig = rig().await;
    until("a lease", || rig.lease.runs()).await;
    rig.control.rejecting.store(1, Ordering::SeqCst);
    rig.shutdown.cancel();
    let ended = tokio::time::timeout(Duration::from_secs(5), rig.agent).await;
    ended.expect("it ends").unwrap().unwrap();
    assert!(!rig.lease.runs());
}
