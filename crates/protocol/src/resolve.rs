//! Resolves host names, even during a DNS outage. While the name servers fail or are slow, the resolver falls back to a name's
//! last known addresses.
//!
//! A successful lookup always takes precedence, so address changes are picked up. If a lookup doesn't succeed in time, the
//! resolver returns the name's last known addresses. A slow lookup continues in the background, and its result is cached on
//! arrival. So if the address has changed, a caller that fails to connect to the old address gets the new address on its next
//! attempt.
//!
//! Invariants:
//! - Concurrent callers share one lookup per name.
//! - The number of concurrent lookups is limited, since each lookup occupies a thread of tokio's blocking pool. File I/O needs
//!   the same threads.
//! - The cache is bounded.
//!
//! Caveat: a process that starts during a DNS outage has an empty cache.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use tokio::sync::Semaphore;

use crate::origin::host_of;

/// How long a caller waits for a fresh result if a cached one exists. A nearby name server takes a few milliseconds. An election,
/// which may have to open connections, has 100 ms.
const FRESH_TIMEOUT: Duration = Duration::from_millis(20);
/// How long [`addresses_of`] waits for a name that is not cached. The lookup continues, so a later call gets its result.
const LIST_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of cached names, at a few hundred bytes each. The least recently used name is evicted.
const MAX_NAMES: usize = 16_384;
/// Maximum number of concurrent lookups. During a DNS outage, each holds one of tokio's 512 blocking threads for seconds, and
/// file I/O needs those threads too.
const MAX_LOOKUPS: usize = 32;

/// The addresses of a name, or the error of the lookup.
type Resolved = Result<Arc<[IpAddr]>, Arc<io::Error>>;
type Lookup = Box<dyn Fn(String) -> BoxFuture<'static, io::Result<Vec<IpAddr>>> + Send + Sync>;

/// Resolves names. Clones share the cache.
#[derive(Clone)]
pub struct Resolver(Arc<Inner>);

struct Inner {
    lookup: Lookup,
    /// Limits the number of concurrent lookups.
    lookups: Semaphore,
    cache: Mutex<Cache>,
}

#[derive(Default)]
struct Cache {
    names: BTreeMap<String, CachedName>,
    /// Counts the requests for addresses.
    requests: u64,
}

#[derive(Default)]
struct CachedName {
    last_good: Option<Arc<[IpAddr]>>,
    /// The last lookup, which may still be in flight.
    lookup: Option<Shared<BoxFuture<'static, Resolved>>>,
    /// Sequence number of the last request for the name.
    last_used: u64,
}

/// Returns the process-wide resolver, for `reqwest`'s `dns_resolver`.
pub fn shared() -> Arc<dyn Resolve> {
    Arc::new(Resolver::of_this_process())
}

/// Returns the IP addresses of the nodes at `addrs`, which are URLs or `host:port`. Leaves out the names that don't resolve in time.
pub async fn addresses_of<'a>(addrs: impl IntoIterator<Item = &'a str>) -> BTreeSet<IpAddr> {
    let url = |addr: &str| if addr.contains("://") { addr.to_owned() } else { format!("http://{addr}") };
    let hosts: BTreeSet<String> = addrs.into_iter().filter_map(|addr| host_of(&url(addr))).collect();
    let found = futures::future::join_all(hosts.into_iter().map(addresses_of_host)).await;
    found.into_iter().flatten().collect()
}

async fn addresses_of_host(host: String) -> Vec<IpAddr> {
    if let Ok(address) = host.parse() {
        return vec![address];
    }
    match tokio::time::timeout(LIST_TIMEOUT, Resolver::of_this_process().addresses(&host)).await {
        Ok(Ok(addresses)) => addresses.to_vec(),
        Ok(Err(_)) | Err(_) => Vec::new(),
    }
}

impl Resolver {
    /// Returns the process-wide resolver, which uses the system's name resolution.
    pub fn of_this_process() -> Self {
        static SHARED: OnceLock<Resolver> = OnceLock::new();
        SHARED.get_or_init(|| Self::asking(system_lookup)).clone()
    }

    /// Creates a resolver with its own cache, which resolves names by calling `lookup`.
    pub fn asking<F>(lookup: impl Fn(String) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = io::Result<Vec<IpAddr>>> + Send + 'static,
    {
        let lookup: Lookup = Box::new(move |name| lookup(name).boxed());
        Self(Arc::new(Inner { lookup, lookups: Semaphore::new(MAX_LOOKUPS), cache: Mutex::default() }))
    }

    /// Returns the IPv4 and IPv6 addresses of `name`, in the system's order.
    ///
    /// # Errors
    /// If the name does not resolve and is not cached.
    pub async fn addresses(&self, name: &str) -> io::Result<Arc<[IpAddr]>> {
        let (fresh, last_good) = self.request(name);
        let found = match &last_good {
            Some(_) => tokio::time::timeout(FRESH_TIMEOUT, fresh).await.ok(),
            None => Some(fresh.await),
        };
        match (found, last_good) {
            (Some(Ok(fresh)), _) => Ok(fresh),
            (_, Some(last_good)) => Ok(last_good),
            (Some(Err(error)), None) => Err(io::Error::new(error.kind(), error)),
            (None, None) => Err(io::ErrorKind::TimedOut.into()),
        }
    }

    /// Resolves `addr` (`host:port`) to socket addresses.
    ///
    /// # Errors
    /// As [`Resolver::addresses`], and if `addr` has no port.
    pub async fn socket_addrs(&self, addr: &str) -> io::Result<Vec<SocketAddr>> {
        if let Ok(addr) = addr.parse() {
            return Ok(vec![addr]);
        }
        let parts = addr.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse::<u16>().ok()?)));
        let (host, port) = parts
            .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidInput, format!("{addr} has no port")))?;
        Ok(self.addresses(host).await?.iter().map(|ip| SocketAddr::new(*ip, port)).collect())
    }

    /// Starts a lookup of the name unless one is in flight. Returns that lookup and the last good result.
    fn request(&self, name: &str) -> (Shared<BoxFuture<'static, Resolved>>, Option<Arc<[IpAddr]>>) {
        let mut cache = self.0.cache();
        cache.requests += 1;
        let request = cache.requests;
        if !cache.names.contains_key(name) && cache.names.len() >= MAX_NAMES {
            cache.drop_least_recent();
        }
        let cached = cache.names.entry(name.to_owned()).or_default();
        cached.last_used = request;
        let running = cached.lookup.clone().filter(|lookup| lookup.peek().is_none());
        let fresh = running.unwrap_or_else(|| {
            let fresh = look_up(Arc::downgrade(&self.0), name.to_owned()).boxed().shared();
            // The lookup runs to completion even if every caller has timed out.
            drop(tokio::spawn(fresh.clone()));
            cached.lookup = Some(fresh.clone());
            fresh
        });
        (fresh, cached.last_good.clone())
    }
}

impl Inner {
    fn cache(&self) -> MutexGuard<'_, Cache> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Cache {
    fn drop_least_recent(&mut self) {
        let oldest =
            self.names.iter().min_by_key(|(_, cached)| cached.last_used).map(|(name, _)| name.clone());
        oldest.and_then(|name| self.names.remove(&name));
    }
}

async fn look_up(resolver: Weak<Inner>, name: String) -> Resolved {
    let gone = || Arc::new(io::Error::other("the resolver was dropped"));
    let inner = resolver.upgrade().ok_or_else(gone)?;
    let _permit = inner.lookups.acquire().await.map_err(|_| gone())?;
    let found: Arc<[IpAddr]> = (inner.lookup)(name.clone()).await?.into();
    if found.is_empty() {
        return Err(Arc::new(io::Error::new(io::ErrorKind::NotFound, format!("{name} has no address"))));
    }
    if let Some(cached) = inner.cache().names.get_mut(&name) {
        cached.last_good = Some(found.clone());
    }
    Ok(found)
}

async fn system_lookup(name: String) -> io::Result<Vec<IpAddr>> {
    Ok(tokio::net::lookup_host((name, 0)).await?.map(|addr| addr.ip()).collect())
}

impl Resolve for Resolver {
    fn resolve(&self, name: Name) -> Resolving {
        let this = self.clone();
        Box::pin(async move {
            let found = this.addresses(name.as_str()).await?;
            let addrs: Vec<SocketAddr> = found.iter().map(|ip| SocketAddr::new(*ip, 0)).collect();
            Ok(Box::new(addrs.into_iter()) as Addrs)
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio::time::Instant;

    use super::*;

    /// How the mock name server responds.
    #[derive(Clone, Debug)]
    enum Answer {
        Addresses(Vec<IpAddr>),
        Nothing,
        Later(Duration, Vec<IpAddr>),
    }

    struct Server {
        answer: Arc<Mutex<Answer>>,
        lookups: Arc<AtomicUsize>,
        resolver: Resolver,
    }

    impl Server {
        fn new(first: Answer) -> Self {
            let (answer, lookups) = (Arc::new(Mutex::new(first)), Arc::new(AtomicUsize::new(0)));
            let (current, count) = (answer.clone(), lookups.clone());
            let resolver = Resolver::asking(move |_| {
                count.fetch_add(1, Ordering::Relaxed);
                let answer = current.lock().unwrap().clone();
                async move {
                    match answer {
                        Answer::Addresses(addrs) => Ok(addrs),
                        Answer::Nothing => Err(io::Error::other("temporary failure in name resolution")),
                        Answer::Later(after, addrs) => {
                            tokio::time::sleep(after).await;
                            Ok(addrs)
                        }
                    }
                }
            });
            Self { answer, lookups, resolver }
        }

        fn answers(&self, answer: Answer) {
            *self.answer.lock().unwrap() = answer;
        }

        async fn found(&self, name: &str) -> Vec<IpAddr> {
            self.resolver.addresses(name).await.unwrap().to_vec()
        }
    }

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn failed_lookup_returns_cached_addresses() {
        let both = vec![ip("fd00::1"), ip("10.0.0.1")];
        let server = Server::new(Answer::Addresses(both.clone()));
        assert_eq!(server.found("n1").await, both);
        for failing in [Answer::Nothing, Answer::Addresses(Vec::new())] {
            server.answers(failing);
            assert_eq!(server.found("n1").await, both);
        }
        assert!(server.resolver.addresses("n2").await.is_err(), "it never resolved");
        server.answers(Answer::Addresses(vec![ip("10.0.0.2")]));
        assert_eq!(server.found("n1").await, [ip("10.0.0.2")], "a fresh answer wins");
    }

    #[tokio::test(start_paused = true)]
    async fn slow_lookup_does_not_block_and_is_cached() {
        let server = Server::new(Answer::Addresses(vec![ip("10.0.0.1")]));
        server.found("n1").await;
        let slow = Duration::from_secs(5);
        server.answers(Answer::Later(slow, vec![ip("10.0.0.2")]));
        let begun = Instant::now();
        for _ in 0..10 {
            assert_eq!(server.found("n1").await, [ip("10.0.0.1")]);
        }
        assert!(begun.elapsed() < slow, "{:?}", begun.elapsed());
        assert_eq!(server.lookups.load(Ordering::Relaxed), 2, "one lookup at a time");
        tokio::time::sleep(slow).await;
        server.answers(Answer::Nothing);
        assert_eq!(server.found("n1").await, [ip("10.0.0.2")], "the move is followed");
    }

    #[tokio::test(start_paused = true)]
    async fn concurrent_lookups_and_cache_are_bounded() {
        let server = Server::new(Answer::Addresses(vec![ip("10.0.0.1")]));
        for n in 0..MAX_NAMES + 10 {
            server.found(&format!("n{n}")).await;
        }
        assert_eq!(server.resolver.0.cache().names.len(), MAX_NAMES);
        server.answers(Answer::Later(Duration::from_secs(1), vec![ip("10.0.0.2")]));
        let before = server.lookups.load(Ordering::Relaxed);
        let names: Vec<String> = (0..100).map(|n| format!("m{n}")).collect();
        let asking = futures::future::join_all(names.iter().map(|name| server.resolver.addresses(name)));
        drop(tokio::time::timeout(Duration::from_millis(500), asking).await);
        assert_eq!(server.lookups.load(Ordering::Relaxed) - before, MAX_LOOKUPS);
    }

    #[tokio::test]
    async fn an_address_needs_no_lookup_and_a_name_needs_a_port() {
        let server = Server::new(Answer::Addresses(vec![ip("10.0.0.1")]));
        let socket_addrs = |addr: &'static str| server.resolver.socket_addrs(addr);
        assert_eq!(socket_addrs("[::1]:7").await.unwrap(), ["[::1]:7".parse().unwrap()]);
        assert_eq!(server.lookups.load(Ordering::Relaxed), 0);
        assert_eq!(socket_addrs("n1:7").await.unwrap(), ["10.0.0.1:7".parse().unwrap()]);
        assert!(socket_addrs("n1").await.is_err());
    }
}
