//! A control node whose time of day is wrong, while its old connections still work.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use ruvector_cluster::unstable::cli::{self, Action};
use ruvector_cluster::unstable::security::Security;
use ruvector_cluster::unstable::server::{self, Parts};
use ruvector_cluster_protocol::clock::{Clock, SystemClock};
use ruvector_cluster_protocol::wire::operator::HealthReport;
use ruvector_cluster_security::{SecurityDir, now_ms};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::security::world::{DAY_MS, World};
use crate::support::{DEADLINE, wait_for};

/// The machine's clock, with an offset in days.
#[derive(Default)]
struct Skewed(AtomicI64);

impl Clock for Skewed {
    fn boot_ms(&self) -> u64 {
        SystemClock.boot_ms()
    }

    fn wall_ms(&self) -> u64 {
        SystemClock.wall_ms().saturating_add_signed(self.0.load(Ordering::Relaxed) * DAY_MS.cast_signed())
    }
}

/// Runs a control node in this process, where its certificates can be dated by `clock`.
async fn run_with_clock(world: &World, node: usize, clock: Arc<Skewed>) -> AbortOnDropHandle<()> {
    let words =
        ["ruvector-cluster", "server"].map(str::to_owned).into_iter().chain(world.cluster.server_flags(node));
    let Action::Server(config) = cli::parse(words.map(Into::into), BTreeMap::new()).unwrap() else {
        panic!("`server` runs a server")
    };
    let dir = SecurityDir::read(&world.file("control"), now_ms()).unwrap();
    let security = Arc::new(Security::new(&config.node_id, dir.into(), clock).unwrap());
    let parts = Parts::new(&config, Some(&security)).unwrap();
    let listener = TcpListener::bind(config.listen).await.unwrap();
    let running = server::start(&config, Some(security), config.listen, parts).await.unwrap();
    AbortOnDropHandle::new(tokio::spawn(async {
        running.serve(listener, CancellationToken::new()).await.unwrap()
    }))
}

/// Waits until n1 reports this fault tolerance, and a reason that contains all of `expected_parts`.
async fn wait_for_health(world: &World, failures_tolerated: u64, expected_parts: &[&str]) {
    wait_for(&format!("{expected_parts:?}"), DEADLINE, async || {
        let health: HealthReport = world.cluster.api(0).get_as("/v1/health").await?;
        let mut reasons = health.reasons.iter().map(|reason| format!("{}: {}", reason.code, reason.detail));
        let is_named = expected_parts.is_empty()
            || reasons.any(|reason| expected_parts.iter().all(|words| reason.contains(words)));
        let holds = health.leader.is_some() && health.failures_tolerated == failures_tolerated;
        if holds && is_named { Ok(()) } else { Err(format!("{health:?}")) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_voter_with_a_wrong_clock_is_named_is_not_counted_and_recovers() {
    let (mut world, clock) = (World::prepare(3).await, Arc::new(Skewed::default()));
    (0..2).for_each(|node| world.spawn_control(node, &[]));
    let _n3 = run_with_clock(&world, 2, clock.clone()).await;
    world.authenticate_as("admin");
    world.run_until_ok("leader transfer --to n1").await;

    // Its certificate is not due yet, so nothing is refused.
    clock.0.store(20, Ordering::Relaxed);
    wait_for_health(&world, 1, &["clock_differs", "control node n3 is 20d00h ahead"]).await;
    world.run("security status").await.fails(3, &["need attention"]);

    for (days, rule) in [(70, "is not valid before"), (-100, "expired at")] {
        clock.0.store(days, Ordering::Relaxed);
        wait_for_health(&world, 0, &["certificate_refused", "control node n3 and n1, n2", rule]).await;
        // Health may have this from n3 alone, before the leader's own next handshake.
        world.run("leader transfer --to n3").await.fails(1, &["not transferred", "n3"]);
    }

    clock.0.store(0, Ordering::Relaxed);
    wait_for_health(&world, 1, &[]).await;
    world.run_until_ok("leader transfer --to n3").await;
}
