//! Ports for test clusters: pairs (p, p + 1000) below the ephemeral range, each held by a lock file.
//!
//! All processes take the pairs in one rotation, so a released pair rests until all others were used. Clusters keep gossiping to
//! a dead node's address for ten minutes, and a new control node at that address could try to join them.

use std::fs::{self, File};
use std::io::{self, Seek, Write};
use std::path::Path;

use tokio::net::TcpSocket;

/// The lowest port. Blocks of 1,000 client ports alternate with blocks of 1,000 peer ports.
const FIRST: u16 = 10_000;
/// How many pairs lie between [`FIRST`] and the ephemeral range (32,768 on Linux).
const PAIRS: u16 = 11_000;

/// Two ports that no other test uses until this is dropped.
#[derive(Debug)]
pub struct PortPair {
    /// The client port. A control node listens for its peers on this port plus 1,000.
    pub port: u16,
    /// The lock is released when the file is closed, even if the process is killed.
    _lock: File,
}

impl PortPair {
    /// Reserves a free pair.
    ///
    /// # Panics
    /// If no pair is free, or a lock file or socket can't be created.
    pub fn reserve() -> Self {
        // One directory per user, since another user's files are not writable.
        let user = rustix::process::getuid().as_raw();
        let folder = std::env::temp_dir().join(format!("ruvector-cluster-ports-{user}"));
        fs::create_dir_all(&folder).expect("the temporary directory is writable");
        for _ in 0..PAIRS {
            let n = next_pair(&folder).expect("the counter file is writable");
            let port = FIRST + (n / 1_000) * 2_000 + n % 1_000;
            let lock = File::create(folder.join(port.to_string())).expect("the lock file can be created");
            if lock.try_lock().is_ok() && is_free(port) && is_free(port + 1_000) {
                return Self { port, _lock: lock };
            }
        }
        panic!("no free pair of ports in {}", folder.display());
    }

    /// Returns `127.0.0.1:port`.
    pub fn addr(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }
}

/// Advances the rotation. The counter is the length of a file, because appending is atomic.
fn next_pair(folder: &Path) -> io::Result<u16> {
    let mut counter = File::options().create(true).append(true).open(folder.join("counter"))?;
    counter.write_all(b".")?;
    u16::try_from(counter.stream_position()? % u64::from(PAIRS)).map_err(io::Error::other)
}

/// Binds without listening. A child that another test is spawning inherits the socket, and a listener would keep the port busy.
fn is_free(port: u16) -> bool {
    let socket = TcpSocket::new_v4().expect("a socket can be created");
    socket.set_reuseaddr(true).expect("SO_REUSEADDR is supported");
    socket.bind(([127, 0, 0, 1], port).into()).is_ok()
}

#[test]
fn a_released_pair_is_not_reused_soon() {
    let ports: std::collections::BTreeSet<u16> = (0..20).map(|_| PortPair::reserve().port).collect();
    assert_eq!(ports.len(), 20);
}

#[test]
fn two_pairs_never_share_a_port() {
    let pairs: Vec<PortPair> = (0..20).map(|_| PortPair::reserve()).collect();
    let mut ports: Vec<u16> = pairs.iter().flat_map(|pair| [pair.port, pair.port + 1_000]).collect();
    ports.sort_unstable();
    ports.dedup();
    assert_eq!(ports.len(), 40);
    assert!(ports.iter().all(|port| (FIRST..32_768).contains(port)));
}
