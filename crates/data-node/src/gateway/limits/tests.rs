mod node;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use bytes::Bytes;
use futures::stream::{self, Stream, StreamExt};
use http::StatusCode;

use super::*;
use crate::peers::MAX_PEER_BODY_BYTES;

const MIB: usize = 1 << 20;
const CLIENTS: &str = "/v1/vectors";
const WRITES: &str = "/peer/v1/shards/3/writes";
const MESSAGES: &str = "/peer/v1/shards/3/messages";

fn tenant(partition: &str) -> Tenant {
    Tenant::new((), (), (), partition)
}

/// Returns a stream of `count` pieces of 1 MiB, and counts them as they are consumed.
fn pieces(count: usize, taken: &AtomicUsize) -> impl Stream<Item = io::Result<Bytes>> {
    let piece = Bytes::from(vec![0; MIB]);
    stream::iter(0..count).map(move |_| {
        taken.fetch_add(1, Ordering::SeqCst);
        Ok(piece.clone())
    })
}

async fn receive_mib(budgets: &Budgets, path: &str, mib: usize) -> Result<ReceivedBody, RequestError> {
    receive(budgets, path, "a", Some((mib * MIB) as u64), pieces(mib, &AtomicUsize::new(0))).await
}

#[tokio::test]
async fn oversized_body_is_drained_and_rejected() {
    let (budgets, mib) = (Budgets::default(), MAX_PEER_BODY_BYTES / MIB + 1);
    for path in [CLIENTS, WRITES, MESSAGES] {
        for length in [None, Some((mib * MIB) as u64)] {
            let taken = AtomicUsize::new(0);
            let refused = receive(&budgets, path, "a", length, pieces(mib, &taken)).await.unwrap_err();
            assert_eq!(refused.status(), StatusCode::PAYLOAD_TOO_LARGE, "{path}");
            assert!(refused.to_string().contains(&MAX_PEER_BODY_BYTES.to_string()), "{refused}");
            assert_eq!(taken.load(Ordering::SeqCst), mib, "{path}: the client would see a broken connection");
            assert!(!refused.is_retryable());
        }
        assert_eq!(receive_mib(&budgets, path, mib - 1).await.unwrap().len(), MAX_PEER_BODY_BYTES);
    }
}

/// Without this limit, thirty concurrent batches of tiny points are all admitted, and all time out.
#[test]
fn key_limit_rejects_large_batches_but_not_small_writes() {
    let limits = Limits::new(1);
    let mut held: Vec<Permit> = Vec::new();
    let refused = loop {
        match limits.keys.take_for(tenant("a"), 10_000) {
            Ok(place) => held.push(place),
            Err(refused) => break refused,
        }
    };
    assert_eq!((held.len(), refused.status()), (3, StatusCode::TOO_MANY_REQUESTS));
    assert!(limits.keys.take_for(tenant("a"), 1).is_ok());
    drop(held);
    assert!(
        limits.keys.take_for(tenant("a"), 1_000_000).is_ok(),
        "one that is larger than all is taken alone"
    );
    let _other = limits.keys.take_for(tenant("b"), 1_000).unwrap();
    assert!(limits.keys.take_for(tenant("a"), 1_000_000).is_ok(), "and beside another tenant");
}

#[test]
fn collection_at_its_limit_leaves_permits_for_the_others() {
    let limits = Limits::new(1);
    let take_all = |collection: u32| {
        let tenant = Tenant::new(collection, collection, (), ());
        std::iter::from_fn(|| limits.searches.take(tenant).ok()).collect::<Vec<_>>()
    };
    let held = [1, 1, 2, 3].map(take_all);
    assert_eq!(held.each_ref().map(Vec::len), [64, 0, 22, 7]);
    drop(held);
    assert_eq!(take_all(3).len(), 64);
}

#[test]
fn requests_forwarded_to_one_shard_leave_permits_for_the_others() {
    let limits = Limits::new(1);
    let held: Vec<_> = std::iter::from_fn(|| limits.answer(WRITES).ok()).collect();
    assert_eq!(held.len(), HELD_REQUESTS);
    assert!(limits.answer("/peer/v1/shards/4/writes").is_ok() && limits.answer("/peer/v1/search").is_ok());
}

#[tokio::test]
async fn client_budget_exempts_small_bodies_and_peers() {
    let (budgets, mut held) = (Budgets::default(), Vec::new());
    let refused = loop {
        match receive_mib(&budgets, CLIENTS, 16).await {
            Ok(body) => held.push(body),
            Err(refused) => break refused,
        }
    };
    assert!((4..=16).contains(&held.len()), "{} bodies of 16 MiB", held.len());
    assert_eq!((refused.status(), refused.is_retryable()), (StatusCode::TOO_MANY_REQUESTS, true));
    let short = stream::iter([io::Result::Ok(Bytes::from_static(b"{}"))]);
    assert_eq!(&***receive(&budgets, CLIENTS, "a", None, short).await.as_ref().unwrap(), b"{}");
    for path in [WRITES, MESSAGES] {
        assert!(receive_mib(&budgets, path, 16).await.is_ok(), "{path} waits for clients");
    }
    held.pop();
    assert!(receive_mib(&budgets, CLIENTS, 16).await.is_ok(), "an answered request makes room");
}

#[tokio::test]
async fn bodies_of_one_collection_or_shard_leave_memory_for_the_others() {
    let (budgets, taken) = (Budgets::default(), AtomicUsize::new(0));
    for (busy, quiet, collection) in [(CLIENTS, CLIENTS, "b"), (WRITES, "/peer/v1/shards/4/writes", "a")] {
        let mut held = Vec::new();
        while let Ok(body) = receive_mib(&budgets, busy, 16).await {
            held.push(body);
        }
        assert!(receive(&budgets, quiet, collection, None, pieces(16, &taken)).await.is_ok(), "{quiet}");
    }
}

#[test]
fn values_for_a_dead_shard_leave_memory_for_the_others() {
    let budgets = Budgets::default();
    let write =
        |shard: u32, partition: u32| budgets.write(Tenant::new((), (), shard, partition), 2 * MIB).ok();
    let mut held: Vec<_> = std::iter::from_fn(|| write(0, 0)).collect();
    assert_eq!(held.len(), 66, "128 MiB, and the exempt part of each write");
    held.extend((1..1_000).filter_map(|partition| write(0, partition)));
    assert!((67..=74).contains(&held.len()), "{} writes", held.len());
    assert!(write(1, 0).is_some());
}

#[tokio::test]
async fn body_over_budget_is_drained() {
    let (budgets, taken) = (Budgets::default(), AtomicUsize::new(0));
    let _held = (
        receive_mib(&budgets, CLIENTS, 64).await.unwrap(),
        receive_mib(&budgets, CLIENTS, 63).await.unwrap(),
    );
    let refused = receive(&budgets, CLIENTS, "a", Some(8 * MIB as u64), pieces(8, &taken)).await.unwrap_err();
    assert_eq!(refused.status(), StatusCode::TOO_MANY_REQUESTS);
    assert_eq!(taken.load(Ordering::SeqCst), 8);
}

#[tokio::test(start_paused = true)]
async fn stalled_body_times_out_and_frees_budget() {
    let budgets = Budgets::default();
    let taken = AtomicUsize::new(0);
    let endless = || pieces(1, &taken).chain(stream::pending()).boxed_local();
    let both = (
        receive(&budgets, CLIENTS, "a", Some(64 * MIB as u64), endless()),
        receive(&budgets, CLIENTS, "a", Some(64 * MIB as u64), endless()),
    );
    let both = tokio::join!(both.0, both.1);
    assert_eq!(both.0.unwrap_err().status(), StatusCode::REQUEST_TIMEOUT);
    assert_eq!(both.1.unwrap_err().status(), StatusCode::REQUEST_TIMEOUT);
    assert!(receive_mib(&budgets, CLIENTS, 64).await.is_ok());
}

#[tokio::test]
async fn truncated_body_is_an_error() {
    let taken = AtomicUsize::new(0);
    let broken = pieces(1, &taken).chain(stream::iter([Err(io::ErrorKind::BrokenPipe.into())]));
    let refused = receive(&Budgets::default(), CLIENTS, "a", None, broken.boxed_local()).await.unwrap_err();
    assert_eq!(refused, RequestError::BrokenOff);
}

#[tokio::test(start_paused = true)]
async fn wait_for_permit_is_bounded() {
    let permits = Limit::new(1, "searches");
    let held = permits.take(tenant("a")).unwrap();
    assert_eq!(permits.take(tenant("a")).err().unwrap(), RequestError::Overloaded("searches"));
    assert_eq!(permits.take_waiting(tenant("a")).await.err().unwrap(), RequestError::Overloaded("searches"));
    let (next, ()) = tokio::join!(permits.take_waiting(tenant("a")), async { drop(held) });
    assert!(next.is_ok());
}

async fn job<T: Send + 'static>(
    search: &SearchThreads<'_>,
    work: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    search.run(|turn| async { tokio::task::spawn_blocking(|| turn.run(work)).await.ok() }).await
}

#[tokio::test]
async fn cancelled_search_is_skipped_and_reads_do_not_wait() {
    let threads = StoreThreads::start(1).unwrap();
    let (first, second) = (threads.search(tenant("a")), threads.search(tenant("a")));
    let (release, released) = std::sync::mpsc::channel::<()>();
    let running = job(&first, move || released.recv().unwrap_or_default());
    let begun = Arc::new(AtomicBool::new(false));
    let given_up = {
        let begun = begun.clone();
        job(&second, move || begun.store(true, Ordering::SeqCst))
    };
    let mut given_up = Box::pin(given_up);
    let mut running = Box::pin(running);
    assert!(futures::poll!(&mut running).is_pending());
    assert!(futures::poll!(&mut given_up).is_pending());
    drop(given_up);
    assert_eq!(threads.read(async { tokio::task::spawn_blocking(|| 7).await.unwrap() }).await, 7);
    release.send(()).unwrap();
    running.await.unwrap();
    assert_eq!(job(&threads.search(tenant("a")), || 8).await, Some(8));
    assert!(!begun.load(Ordering::SeqCst));
}

#[tokio::test]
async fn endless_search_lets_others_run_and_ends_with_its_request() {
    let threads = StoreThreads::start(2).unwrap();
    let (long, (end, mut ended)) = (threads.search(tenant("a")), tokio::sync::mpsc::unbounded_channel());
    let jobs = std::iter::repeat_n(end, 8).map(|end| {
        job(&long, move || {
            while turns::keep_searching() {
                std::thread::sleep(Duration::from_millis(1));
            }
            end.send(()).unwrap();
        })
    });
    let others = async {
        for n in 0..3 {
            assert_eq!(job(&threads.search(tenant("a")), move || n).await, Some(n));
        }
    };
    tokio::select! {
        biased;
        _ = futures::future::join_all(jobs) => panic!("the search ended before its request"),
        done = tokio::time::timeout(Duration::from_secs(30), others) => done.unwrap(),
    }
    drop(long);
    let ends = [ended.recv().await, ended.recv().await, ended.recv().await];
    assert_eq!(ends, [Some(()), Some(()), None], "one job per core has started");
}

#[tokio::test]
async fn search_of_many_shards_lets_others_run_between_them() {
    let (threads, finished) = (StoreThreads::start(1).unwrap(), Arc::new(AtomicUsize::new(0)));
    let (long, short) = (threads.search(tenant("a")), threads.search(tenant("a")));
    let (release, released) = std::sync::mpsc::channel::<()>();
    let rank = move || finished.fetch_add(1, Ordering::SeqCst);
    let slow = job(&long, move || released.recv().map(|()| std::thread::sleep(turns::SLICE)));
    let all_queued = async { release.send(()).unwrap() };
    let (_, long, short, ()) = tokio::join!(slow, job(&long, rank.clone()), job(&short, rank), all_queued);
    assert_eq!((short, long), (Some(0), Some(1)));
}

#[tokio::test]
async fn search_that_waits_for_another_process_holds_no_core() {
    let threads = StoreThreads::start(1).unwrap();
    let (waiting, other) = (threads.search(tenant("a")), threads.search(tenant("a")));
    let (respond, response) = std::sync::mpsc::channel::<()>();
    let wait = move || {
        turns::release_core();
        response.recv_timeout(Duration::from_secs(30)).is_ok() && turns::keep_searching()
    };
    let ended = tokio::join!(job(&waiting, wait), job(&other, move || respond.send(()).is_ok()));
    assert_eq!(ended, (Some(true), Some(true)));
}

#[tokio::test]
async fn search_does_not_wait_for_the_searches_of_another_tenant() {
    let threads = StoreThreads::start(1).unwrap();
    let [running, queued, quiet] = ["a", "a", "b"].map(|name| threads.search(tenant(name)));
    let (release, released) = std::sync::mpsc::channel::<()>();
    let ended = tokio::join!(
        job(&running, move || released.recv_timeout(Duration::from_secs(30)).is_ok()),
        job(&queued, || true),
        job(&quiet, move || release.send(()).is_ok()),
    );
    assert_eq!(ended, (Some(true), Some(true), Some(true)));
}

#[tokio::test]
async fn abandoned_waiters_keep_no_permit() {
    let permits = Permits::new(1);
    let held = permits.acquire(tenant("a")).await;
    let mut waiters: Vec<_> = (0..1_000).map(|_| Box::pin(permits.acquire(tenant("a")))).collect();
    for waiter in &mut waiters {
        assert!(futures::poll!(waiter).is_pending());
    }
    // The first gives up after its permit was sent, and the others before.
    waiters.truncate(1);
    drop(held);
    assert!(permits.try_acquire(tenant("a"), 1).is_none());
    drop(waiters);
    assert!(permits.try_acquire(tenant("a"), 1).is_some());
}

#[tokio::test]
async fn panic_in_a_search_frees_its_core() {
    let threads = StoreThreads::start(1).unwrap();
    assert_eq!(job(&threads.search(tenant("a")), || panic!("a damaged file")).await, None::<()>);
    assert_eq!(job(&threads.search(tenant("a")), || 8).await, Some(8));
}

#[tokio::test(start_paused = true)]
async fn long_searches_let_short_ones_start_up_to_a_limit() {
    let (running, mut searches) = (Arc::new(Running::new(1)), tokio::task::JoinSet::new());
    for _ in 0..LONG_SEARCHES_PER_CORE + SEARCHES_PER_CORE {
        let (permit, running) = (running.short.take_waiting(tenant("a")).await.unwrap(), running.clone());
        searches.spawn(async move { running.run(tenant("a"), permit, std::future::pending::<()>()).await });
    }
    assert!(running.short.take_waiting(tenant("a")).await.is_err());
    assert!(running.short.take(tenant("b")).is_ok(), "another tenant waits for none of them");
    searches.shutdown().await;
    assert_eq!(running.run(tenant("a"), running.short.take(tenant("a")).unwrap(), async { 7 }).await, 7);
}
