//! Tests that a class of work gets its share, and no other's.

use super::*;

/// Waits until the use of `class` meets a condition, and returns it.
async fn usage_when(rig: &Rig, class: Class, holds: impl Fn(&ClassUsage) -> bool) -> ClassUsage {
    let waiting = async {
        loop {
            let usage = rig.classes.usage().remove(class as usize);
            if holds(&usage) {
                return usage;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, waiting).await.expect("the condition")
}

/// Opens `count` connections, each with a request for `path`.
async fn send_many(rig: &Rig, path: &str, count: usize) -> Vec<TcpStream> {
    let mut all = Vec::new();
    for _ in 0..count {
        let mut stream = connect(rig.addr).await;
        send(&mut stream, &format!("GET {path} HTTP/1.1\r\nHost: x\r\n\r\n")).await;
        all.push(stream);
    }
    all
}

#[tokio::test]
async fn full_class_names_its_callers_and_leaves_the_other_shares() {
    let rig = served().await;
    let _held = send_many(&rig, "/held", CLIENTS).await;
    rig.entered.acquire_many(CLIENTS as u32).await.unwrap().forget();
    // A forwarded request is a client's.
    for path in ["/", "/peer/v1/shards/0/reads"] {
        let refused = ask(&mut connect(rig.addr).await, path, "nothing was done").await;
        assert!(refused.starts_with("HTTP/1.1 429") && refused.contains("connection: close"), "{refused}");
    }
    for path in ["/livez", "/peer/v1/shards/0/messages"] {
        assert!(ask(&mut connect(rig.addr).await, path, "here").await.ends_with("here"), "{path}");
    }
    let full: Vec<String> =
        rig.classes.usage().iter().flat_map(|one| &one.full).map(ToString::to_string).collect();
    assert_eq!(
        full,
        [format!("the client class has used up its connections; held by 127.0.0.1 ({CLIENTS})")]
    );
}

#[tokio::test]
async fn connection_of_a_higher_class_does_not_carry_a_client_into_it() {
    let rig = served().await;
    let _held = send_many(&rig, "/held", CLIENTS).await;
    rig.entered.acquire_many(CLIENTS as u32).await.unwrap().forget();
    let mut probe = connect(rig.addr).await;
    ask(&mut probe, "/livez", "here").await;
    assert!(ask(&mut probe, "/", "\r\n\r\n").await.starts_with("HTTP/1.1 429"));
}

#[tokio::test]
async fn unread_responses_count_once_if_shared_and_make_way() {
    let rig = served().await;
    let _unread = send_many(&rig, "/large", CLIENTS).await;
    let usage = usage_when(&rig, Class::Client, |usage| usage.connections == CLIENTS as u64).await;
    assert!((LARGE_BYTES..2 * LARGE_BYTES).contains(&(usage.memory_bytes as usize)), "{usage:?}");
    // The kernel would end these connections only after `TIMEOUT`.
    let served = async {
        while !ask(&mut connect(rig.addr).await, "/", "here").await.ends_with("here") {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(TIMEOUT / 2, served).await.unwrap();
}

#[tokio::test]
async fn small_stalled_body_counts_with_its_buffer_until_the_connection_closes() {
    let rig = served().await;
    let mut stalled = connect(rig.addr).await;
    let head = "POST /body HTTP/1.1\r\nHost: x\r\nContent-Length: 65000\r\n\r\n";
    send(&mut stalled, &(head.to_owned() + &" ".repeat(64_000))).await;
    usage_when(&rig, Class::Client, |usage| usage.memory_bytes > 2 * 64_000).await;
    drop(stalled);
    usage_when(&rig, Class::Client, |usage| usage.memory_bytes == 0 && usage.connections == 0).await;
}

#[tokio::test]
async fn small_bodies_and_watches_fill_only_their_own_class() {
    let classes = Classes::new(SLOTS, usize::MAX);
    let (head, ()) = Request::new(()).into_parts();
    let bodies = Work { class: Class::Client, is_wait: false, body_bytes: Some(65_000) };
    let watches = Work { class: Class::Client, is_wait: true, body_bytes: Some(0) };
    for (work, expected) in [(bodies, (128 << 20) / (65_000 + (16 << 10))), (watches, SLOTS / 2)] {
        let mut held = Vec::new();
        while let Ok(admitted) = classes.admit(work, &head, || None).await {
            held.push(admitted);
        }
        assert_eq!(held.len(), expected);
        for class in [Class::Monitoring, Class::Operator, Class::Cluster] {
            assert!(classes.admit(Work { class, ..work }, &head, || None).await.is_ok(), "{class:?}");
        }
    }
    assert!(classes.usage().iter().all(|usage| usage.memory_bytes == 0));
}

#[tokio::test]
async fn refused_http2_connections_leave_the_slots_to_the_cluster() {
    let rig = served().await;
    let _held = send_many(&rig, "/held", CLIENTS).await;
    rig.entered.acquire_many(CLIENTS as u32).await.unwrap().forget();
    let mut retrying = JoinSet::new();
    for _ in CLIENTS..SLOTS {
        let client = reqwest::Client::builder().no_proxy().http2_prior_knowledge().build().unwrap();
        let url = format!("http://{}/", rig.addr);
        assert_eq!(client.get(&url).send().await.unwrap().status(), 429);
        retrying.spawn(async move { while client.get(&url).send().await.is_ok() {} });
    }
    assert!(ask(&mut connect(rig.addr).await, "/peer/v1/hello", "here").await.ends_with("here"));
}

#[tokio::test]
async fn operators_in_line_leave_the_slots_to_the_cluster() {
    let rig = served().await;
    let members = CLIENTS + SLOTS / 16;
    let _held = send_many(&rig, "/v1/debug", members).await;
    rig.entered.acquire_many(members as u32).await.unwrap().forget();
    let late = send_many(&rig, "/metrics", SLOTS).await;
    assert!(ask(&mut connect(rig.addr).await, "/peer/v1/hello", "here").await.ends_with("here"));
    for mut stream in late {
        assert!(!read_to(&mut stream, "here").await.ends_with("here"), "the class has exceeded its share");
    }
}

/// Its own connection waits for a body, so the request could evict that, and count it as room.
#[tokio::test]
async fn request_on_an_open_connection_is_refused_without_memory() {
    let rig = served().await;
    let mut stream = connect(rig.addr).await;
    ask(&mut stream, "/", "here").await;
    let (head, ()) = Request::new(()).into_parts();
    let work = Work { class: Class::Client, is_wait: false, body_bytes: Some(0) };
    let mut held = Vec::new();
    while let Ok(admitted) = rig.classes.admit(work, &head, || None).await {
        held.push(admitted);
    }
    send(&mut stream, "POST /body HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\nx").await;
    assert!(read_to(&mut stream, "\r\n\r\n").await.starts_with("HTTP/1.1 429"));
}
