//! Tests of log time, with manually controlled clocks and a state built from the leader's timestamps.

use std::sync::atomic::{AtomicU64, Ordering};

use ruvector_cluster_protocol::ids::Revision;

use super::*;
use crate::engine::metadata::{Command, LogEntry, Settings, apply_log_entry};

const HOUR_MS: u64 = 60 * 60 * 1_000;
const DAY_MS: u64 = 1_000 * HOUR_MS;

#[derive(Default)]
struct Hands {
    boot_ms: AtomicU64,
    wall_ms: AtomicU64,
}

impl Clock for Hands {
    fn boot_ms(&self) -> u64 {
        self.boot_ms.load(Ordering::Relaxed)
    }

    fn wall_ms(&self) -> u64 {
        self.wall_ms.load(Ordering::Relaxed)
    }
}

/// One control node's process.
struct Process {
    hands: Arc<Hands>,
    clock: LogClock,
}

/// The replicated state and its publisher.
struct Cluster {
    publish: watch::Sender<Arc<Metadata>>,
    index: u64,
}

impl Cluster {
    fn new() -> Self {
        Self { publish: watch::Sender::new(Arc::new(Metadata::new())), index: 0 }
    }

    fn start(&self, boot_ms: u64, day_ms: u64) -> Process {
        let hands = Arc::new(Hands { boot_ms: boot_ms.into(), wall_ms: day_ms.into() });
        let clock = LogClock::new(hands.clone(), self.publish.subscribe());
        clock.observe();
        Process { hands, clock }
    }

    fn state(&self) -> Arc<Metadata> {
        self.publish.borrow().clone()
    }

    /// Applies a command with the leader's timestamp.
    fn commit(&mut self, leader: &Process, command: Command) {
        let mut state = self.state().as_ref().clone();
        self.index += 1;
        let entry = LogEntry::upgrading("client", command);
        apply_log_entry(&mut state, self.index, leader.clock.stamp(), &entry).outcome.result.unwrap();
        self.publish.send_replace(Arc::new(state));
    }

    fn found(&mut self, leader: &Process) {
        let settings = Settings {
            num_shards: 1,
            replication_factor: 1,
            failure_timeout_ms: 5_000,
            lease_ms: 4_000,
            heartbeat_interval_ms: 1_000,
        };
        self.commit(leader, Command::Bootstrap { cluster_id: "c".to_owned(), settings, first_tokens: None });
        leader.clock.note_caught_up();
    }

    /// Advances the leader's clocks second by second, and commits each offset that it proposes.
    fn pass(&mut self, leader: &Process, seconds: u64) {
        for _ in 0..seconds {
            leader.hands.boot_ms.fetch_add(1_000, Ordering::Relaxed);
            leader.hands.wall_ms.fetch_add(1_000, Ordering::Relaxed);
            self.judge(leader);
        }
    }

    fn judge(&mut self, leader: &Process) {
        leader.clock.observe();
        if let Some(offset) = leader.clock.judge() {
            self.commit(leader, Command::SetDay(offset));
        }
    }

    /// Returns the displayed time of the latest event of `kind`.
    fn shown_ms(&self, kind: &str) -> u64 {
        let state = self.state();
        let event = state.events(Revision(0), usize::MAX).filter(|event| event.kind == kind).last();
        state.event_day_ms(event.unwrap())
    }

    /// Returns how far the displayed current time is from `day_ms`.
    fn shown_off_ms(&self, leader: &Process, day_ms: u64) -> u64 {
        self.state().day_ms(leader.clock.wall_ms()).abs_diff(day_ms)
    }
}

fn set_day(process: &Process, day_ms: u64) {
    process.hands.wall_ms.store(day_ms, Ordering::Relaxed);
}

#[test]
fn brief_wall_clock_jump_is_ignored() {
    let mut cluster = Cluster::new();
    let leader = cluster.start(0, DAY_MS);
    cluster.found(&leader);
    for wrong_ms in [DAY_MS + 8 * HOUR_MS, DAY_MS - 8 * HOUR_MS] {
        let (before_ms, begun_ms) = (leader.clock.wall_ms(), leader.hands.boot_ms());
        set_day(&leader, wrong_ms);
        cluster.pass(&leader, 4);
        set_day(&leader, DAY_MS + leader.hands.boot_ms());
        cluster.pass(&leader, 30);
        assert_eq!(leader.clock.wall_ms() - before_ms, leader.hands.boot_ms() - begun_ms);
        assert_eq!(cluster.state().day_offset(), None);
    }
}

#[test]
fn wrong_wall_clock_at_bootstrap_is_corrected_in_displayed_times() {
    for (wrong_ms, right_ms) in [(DAY_MS + 8 * HOUR_MS, DAY_MS), (5_000, DAY_MS)] {
        let mut cluster = Cluster::new();
        let leader = cluster.start(0, wrong_ms);
        cluster.found(&leader);
        let founded_ms = cluster.state().log_time_ms();
        cluster.pass(&leader, 60);
        set_day(&leader, right_ms + 60_000);
        cluster.pass(&leader, 11);
        assert!(cluster.shown_off_ms(&leader, right_ms + 71_000) <= TOLERANCE_MS);
        assert_eq!(leader.clock.wall_ms(), founded_ms + 71_000, "no wait ends early or late");
        let shown_ms = cluster.state().day_ms(founded_ms);
        assert!(shown_ms.abs_diff(right_ms) <= TOLERANCE_MS, "also what was stamped before: {shown_ms}");
        let restarted = cluster.start(0, right_ms + 75_000);
        cluster.judge(&restarted);
        assert!(cluster.shown_off_ms(&restarted, right_ms + 75_000) <= 2 * TOLERANCE_MS);
    }
}

#[test]
fn outage_is_counted_once_wall_clock_is_steady() {
    let mut cluster = Cluster::new();
    let leader = cluster.start(0, DAY_MS);
    cluster.found(&leader);
    let founded_ms = cluster.state().log_time_ms();
    let morning_ms = DAY_MS + 8 * HOUR_MS;
    let leader = cluster.start(0, morning_ms);
    cluster.judge(&leader);
    assert!(cluster.shown_off_ms(&leader, morning_ms) <= TOLERANCE_MS, "shown at once");
    let early_ms = leader.clock.wall_ms();
    assert!(early_ms < founded_ms + TOLERANCE_MS, "not counted yet");
    cluster.pass(&leader, 11);
    assert_eq!(leader.clock.wall_ms(), morning_ms + 11_000, "counted");
    assert_eq!(cluster.state().day_ms(founded_ms - 1), founded_ms - 1);
    assert!(
        cluster.state().day_ms(early_ms).abs_diff(morning_ms) <= TOLERANCE_MS,
        "what was stamped meanwhile"
    );
    assert!(cluster.shown_off_ms(&leader, morning_ms + 11_000) <= TOLERANCE_MS);
}

/// A machine's clock is often wrong until its first time sync.
#[test]
fn restart_with_briefly_wrong_wall_clock_ends_no_wait_early() {
    let mut cluster = Cluster::new();
    let leader = cluster.start(0, DAY_MS);
    cluster.found(&leader);
    let founded_ms = cluster.state().log_time_ms();
    let leader = cluster.start(0, DAY_MS + 8 * HOUR_MS);
    cluster.judge(&leader);
    cluster.pass(&leader, 5);
    set_day(&leader, DAY_MS + 10_000);
    cluster.pass(&leader, 20);
    assert!(leader.clock.wall_ms() <= founded_ms + 30_000 + TOLERANCE_MS);
    assert!(cluster.shown_off_ms(&leader, DAY_MS + 30_000) <= TOLERANCE_MS);
    assert!(cluster.state().day_ms(founded_ms).abs_diff(DAY_MS) <= 10_000 + TOLERANCE_MS);
}

#[test]
fn new_leader_continues_log_time_regardless_of_wall_clock() {
    let mut cluster = Cluster::new();
    let first = cluster.start(0, DAY_MS);
    let second = cluster.start(900_000, DAY_MS + 3 * HOUR_MS);
    cluster.found(&first);
    second.clock.note_caught_up();
    cluster.commit(&first, Command::SetPaused { paused: true });
    cluster.pass(&first, 5);
    cluster.commit(&first, Command::SetPaused { paused: false });
    second.clock.observe();
    let last_ms = cluster.state().log_time_ms();
    cluster.pass(&second, 60);
    assert_eq!(second.clock.wall_ms(), last_ms + 60_000);
    assert!(
        cluster.shown_off_ms(&second, DAY_MS + 3 * HOUR_MS + 60_000) <= TOLERANCE_MS,
        "as its leader has it"
    );
    first.clock.observe();
    set_day(&first, DAY_MS + 65_000);
    cluster.pass(&first, 12);
    assert!(cluster.shown_off_ms(&first, DAY_MS + 77_000) <= TOLERANCE_MS);
}

#[test]
fn events_keep_their_times_across_outages() {
    // The new process loads a state that lacks the last entries or not, and then waits for a quorum.
    for (replays, waits_s) in [(false, 0), (true, 0), (true, 5), (false, 30), (true, 30)] {
        let mut cluster = Cluster::new();
        let leader = cluster.start(0, DAY_MS);
        cluster.found(&leader);
        let stored = cluster.state();
        cluster.pass(&leader, 1);
        cluster.commit(&leader, Command::SetPaused { paused: true });
        let latest = cluster.state();

        if replays {
            cluster.publish.send_replace(stored);
        }
        let leader = cluster.start(0, DAY_MS + HOUR_MS);
        leader.hands.boot_ms.fetch_add(waits_s * 1_000, Ordering::Relaxed);
        let elected_ms = DAY_MS + HOUR_MS + waits_s * 1_000;
        set_day(&leader, elected_ms);
        cluster.publish.send_replace(latest);
        cluster.commit(&leader, Command::SetPaused { paused: false });
        let assert_times = |cluster: &Cluster| {
            let shown = ["paused", "resumed"].map(|kind| cluster.shown_ms(kind));
            assert_eq!(shown, [DAY_MS + 1_000, elected_ms], "replays: {replays}, waits {waits_s} s");
        };
        cluster.pass(&leader, 1);
        assert_times(&cluster);

        // The second outage may begin before the first is counted.
        let leader = cluster.start(0, DAY_MS + 2 * HOUR_MS);
        leader.clock.note_caught_up();
        for _ in 0..15 {
            cluster.pass(&leader, 1);
            assert_times(&cluster);
        }
    }
}

#[test]
fn event_keeps_its_time_if_the_wall_clock_gains_before_the_offset_is_committed() {
    let mut cluster = Cluster::new();
    cluster.found(&cluster.start(0, DAY_MS));
    // This leader stops before it has counted the outage.
    cluster.judge(&cluster.start(0, DAY_MS + HOUR_MS));
    let leader = cluster.start(0, DAY_MS + 2 * HOUR_MS);
    let elected_ms = DAY_MS + 2 * HOUR_MS + STEADY_MS;
    leader.hands.boot_ms.store(STEADY_MS, Ordering::Relaxed);
    set_day(&leader, elected_ms);
    cluster.commit(&leader, Command::SetPaused { paused: true });
    set_day(&leader, elected_ms + 1);
    cluster.pass(&leader, 2);
    assert_eq!(cluster.shown_ms("paused"), elected_ms);
}

#[test]
fn restore_is_shown_after_the_outage_and_the_backups_events_before_it() {
    let mut cluster = Cluster::new();
    let leader = cluster.start(0, DAY_MS);
    cluster.found(&leader);
    cluster.commit(&leader, Command::SetPaused { paused: true });
    let restored = cluster.state().restored_as("c2").unwrap().unwrap();
    cluster.index = restored.revision().0;
    cluster.publish.send_replace(Arc::new(restored));
    let leader = cluster.start(0, DAY_MS + HOUR_MS);
    leader.clock.note_caught_up();
    cluster.pass(&leader, 15);
    assert_eq!(["paused", "restored"].map(|kind| cluster.shown_ms(kind)), [DAY_MS, DAY_MS + HOUR_MS]);
}
