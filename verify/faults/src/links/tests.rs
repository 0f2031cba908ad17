use super::*;

/// Sets up two endpoints in this process, on free ports. The second one echoes.
async fn echoing() -> (Links, TcpStream) {
    let target = TcpListener::bind("127.0.0.1:0").await.unwrap();
    // The ports stay reserved until the process ends.
    let free = || Box::leak(Box::new(ruvector_cluster_local::ports::PortPair::reserve())).port;
    let end = |peer_port, pid| Endpoint {
        name: String::new(),
        peer_port,
        proxy_port: free(),
        pid: AtomicU32::new(pid),
    };
    let echo = end(target.local_addr().unwrap().port(), 0);
    let proxy_port = echo.proxy_port;
    let links = Links::listen(vec![end(1, std::process::id()), echo], Trace::default()).await.unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = target.accept().await {
            let (mut from, mut to) = stream.into_split();
            tokio::spawn(async move { tokio::io::copy(&mut from, &mut to).await });
        }
    });
    (links, TcpStream::connect(loopback(proxy_port)).await.unwrap())
}

/// Sends a byte. Returns `Some(true)` for an echo, `Some(false)` if the connection ended, and `None` on a timeout.
async fn ping(stream: &mut TcpStream, timeout: Duration) -> Option<bool> {
    let mut response = [0];
    if stream.write_all(b"x").await.is_err() {
        return Some(false);
    }
    let read = tokio::time::timeout(timeout, stream.read(&mut response)).await.ok()?;
    Some(read.is_ok_and(|n| n == 1))
}

const SOON: Duration = Duration::from_millis(100);
const LATE: Duration = Duration::from_secs(20);

#[tokio::test]
async fn delayed_link_delays_data() {
    let (links, mut stream) = echoing().await;
    assert_eq!(ping(&mut stream, LATE).await, Some(true));
    let delay = Duration::from_millis(300);
    links.set(0, 1, Link::Delay(delay));
    links.set(1, 0, Link::Delay(delay));
    let sent = Instant::now();
    assert_eq!(ping(&mut stream, LATE).await, Some(true));
    assert!(sent.elapsed() >= delay * 2, "{:?}", sent.elapsed());
}

#[tokio::test]
async fn jittery_link_varies_the_delay_and_keeps_the_order() {
    let (link, rng) = (Link::Jitter(SOON), SharedRng::new(1));
    let delays: Vec<Duration> = (0..100).map(|_| link.draw_delay(&rng)).collect();
    assert!(delays.iter().any(|delay| *delay < SOON / 4) && delays.iter().any(|delay| *delay > SOON / 2));
    assert!(delays.iter().all(|delay| *delay <= SOON));

    let (links, mut stream) = echoing().await;
    links.set_all_of(1, link);
    stream.set_nodelay(true).unwrap();
    for byte in 0..20 {
        stream.write_all(&[byte]).await.unwrap();
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    let mut echo = [0; 20];
    tokio::time::timeout(LATE, stream.read_exact(&mut echo)).await.unwrap().unwrap();
    assert!(echo.into_iter().eq(0..20), "{echo:?}");
}

#[tokio::test]
async fn dropping_link_delivers_after_healing() {
    for (from, to) in [(0, 1), (1, 0)] {
        let (links, mut stream) = echoing().await;
        links.set(from, to, Link::Drop);
        assert_eq!(ping(&mut stream, SOON).await, None);
        links.heal();
        let mut response = [0];
        let read = tokio::time::timeout(LATE, stream.read(&mut response)).await.unwrap();
        assert_eq!(read.unwrap(), 1);
    }
}

#[tokio::test]
async fn cut_link_closes_connections() {
    for (from, to) in [(0, 1), (1, 0)] {
        let (links, mut stream) = echoing().await;
        assert_eq!(ping(&mut stream, LATE).await, Some(true));
        links.set(from, to, Link::Cut);
        assert_eq!(ping(&mut stream, LATE).await, Some(false));
    }
}

#[tokio::test]
async fn faults_do_not_affect_other_links() {
    let (links, mut stream) = echoing().await;
    links.set(0, 0, Link::Cut);
    links.set(1, 1, Link::Drop);
    assert_eq!(ping(&mut stream, LATE).await, Some(true));
}

#[tokio::test]
async fn one_way_link_passes_only_responses() {
    let (links, mut stream) = echoing().await;
    links.set(1, 0, Link::NoRequests);
    assert_eq!(ping(&mut stream, LATE).await, Some(true));
    links.set(0, 1, Link::NoRequests);
    assert_eq!(ping(&mut stream, SOON).await, None);
}

#[tokio::test]
async fn large_packet_stalls_its_connection() {
    let (links, mut stream) = echoing().await;
    links.set(0, 1, Link::DropLarge);
    assert_eq!(ping(&mut stream, LATE).await, Some(true));
    stream.write_all(&[0; PACKET_BYTES + 1]).await.unwrap();
    assert_eq!(ping(&mut stream, SOON).await, None);
}
