//! Tests of the sensor for slow peers, in virtual time.

use super::*;

/// How long a request that is sent at a time takes: without the disk, and with it.
type Latency = fn(u64) -> (u64, u64);

const NORMAL: Latency = |_| (1, 5);
const STARVED: Latency =
    |now_ms| (1 + 300_u64.saturating_sub(now_ms % 1_000), 5 + 300_u64.saturating_sub(now_ms % 1_000));
const SLOW_DISK: Latency = |_| (1, 400);
const JITTERY: Latency = |now_ms| (noise(now_ms, 200), 4 + noise(now_ms + 1, 200));

fn noise(seed: u64, below: u64) -> u64 {
    let mix = |bits: u64| (bits ^ (bits >> 31)).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    (mix(mix(seed)) >> 32) % below
}

/// Runs one shard's writes to the peers `d0`, `d1` and so on for two minutes. Returns each change of the report, with its second.
fn changes(peers: &[Latency], before_write: impl Fn(&mut SlowPeers, u64)) -> Vec<(u64, String)> {
    let mut sensor = SlowPeers { is_supported: true, ..SlowPeers::default() };
    let (mut now_ms, mut changes) = (0, vec![(0, String::new())]);
    while now_ms < 120_000 {
        before_write(&mut sensor, now_ms);
        let took_ms: Vec<u64> = peers.iter().map(|latency| latency(now_ms).1).collect();
        now_ms += took_ms.iter().max().unwrap();
        for (at, latency) in peers.iter().enumerate() {
            let others_ms =
                took_ms.iter().enumerate().filter(|(other, _)| *other != at).map(|(_, ms)| *ms).max();
            let peer = NodeId::new(&format!("d{at}")).unwrap();
            if sensor.on_call(&peer, took_ms[at], others_ms.unwrap_or(5), now_ms) {
                sensor.on_round_trip(&peer, latency(now_ms).0, now_ms);
            }
        }
        let listed: String = sensor.report(now_ms).unwrap().iter().map(|peer| peer.node.as_str()).collect();
        if changes.last().unwrap().1 != listed {
            changes.push((now_ms / 1_000, listed));
        }
        now_ms += 20;
    }
    changes.split_off(1)
}

fn reports(peers: &[Latency]) -> Vec<(u64, String)> {
    changes(peers, |_, _| {})
}

#[test]
fn slow_cpu_disk_and_link_are_reported_within_20_seconds() {
    for slow in [STARVED, SLOW_DISK, JITTERY] {
        let reported = reports(&[NORMAL, slow]);
        assert!(matches!(&reported[..], [(10..20, node)] if node == "d1"), "{reported:?}");
        // With two copies, there is no other peer.
        assert!(matches!(&reports(&[slow])[..], [(10..20, node)] if node == "d0"));
    }
}

#[test]
fn report_ends_soon_after_the_slowness() {
    let reported =
        reports(&[NORMAL, |now_ms| if now_ms < 60_000 { SLOW_DISK(now_ms) } else { NORMAL(now_ms) }]);
    assert!(matches!(&reported[..], [_, (60..=70, none)] if none.is_empty()), "{reported:?}");
}

#[test]
fn nothing_is_reported_if_all_peers_are_slow() {
    let out_of_step: [Latency; 2] = [|now_ms| STARVED(now_ms + 500), |now_ms| JITTERY(now_ms * 7)];
    for peers in [[SLOW_DISK; 2], [STARVED; 2], [STARVED, out_of_step[0]], [JITTERY, out_of_step[1]]] {
        assert_eq!(reports(&peers), []);
    }
}

#[test]
fn node_that_is_often_paused_reports_nobody() {
    let pause = |sensor: &mut SlowPeers, now_ms| {
        if (600..630).contains(&(now_ms % 1_000)) {
            sensor.on_own_pause(250, now_ms);
        }
    };
    assert_eq!(changes(&[NORMAL, STARVED], pause), []);
}

#[test]
fn one_long_pause_and_a_short_burst_are_not_slowness() {
    let pause: Latency = |now_ms| (1, if (30_000..30_100).contains(&now_ms) { 15_000 } else { 5 });
    let burst: Latency = |now_ms| (1, if (30_000..34_000).contains(&now_ms) { 400 } else { 5 });
    assert_eq!((reports(&[NORMAL, pause]), reports(&[NORMAL, burst])), (vec![], vec![]));
}

#[test]
fn distance_is_not_slowness_even_if_it_grows() {
    let distant: Latency = |now_ms| (80 + noise(now_ms, 20), 85 + noise(now_ms + 1, 60));
    let rerouted: Latency = |now_ms| if now_ms < 30_000 { (60, 65) } else { (400, 405) };
    assert_eq!((reports(&[NORMAL, distant]), reports(&[NORMAL, rerouted])), (vec![], vec![]));
    assert_eq!(reports(&[NORMAL, |_| (80, 480)]).len(), 1, "a distant node can be slow too");
}

#[test]
fn overlapping_waits_of_many_shards_count_once() {
    let (mut sensor, peer) =
        (SlowPeers { is_supported: true, ..SlowPeers::default() }, NodeId::new("d1").unwrap());
    for (wait_ms, expected) in [(60, vec![]), (300, vec![SlowPeer::new(peer.clone(), 30)])] {
        let last_ms = wait_ms * 1_000 + 30_000;
        for now_ms in (wait_ms * 1_000..=last_ms).step_by(1_000) {
            sensor.on_round_trip(&peer, 0, now_ms);
            (0..100).for_each(|_| _ = sensor.on_call(&peer, wait_ms, 0, now_ms));
        }
        assert_eq!(sensor.report(last_ms), Some(expected));
    }
    assert_eq!(SlowPeers::default().report(0), None);
}

/// Regression: in a busy cluster, the usual waits filled the earlier half, and a few bad seconds then made a peer slow.
#[test]
fn peer_must_stand_out_in_both_halves() {
    let (mut sensor, [d1, d2]) = (
        SlowPeers { is_supported: true, ..SlowPeers::default() },
        ["d1", "d2"].map(|id| NodeId::new(id).unwrap()),
    );
    for second in 0..30 {
        let (d1_ms, d2_ms) = if second < 20 { (60, 120) } else { (0, 900) };
        for (peer, wait_ms) in [(&d1, d1_ms), (&d2, d2_ms)] {
            sensor.on_round_trip(peer, 0, second * 1_000);
            sensor.on_call(peer, wait_ms, 0, second * 1_000);
        }
        assert_eq!(sensor.report(second * 1_000), Some(vec![]));
    }
}

#[test]
fn distance_is_not_slowness_if_all_disks_take_long() {
    assert_eq!(reports(&[|_| (1, 100), |_| (80, 180)]), []);
}
