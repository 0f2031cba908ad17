//! Filters the destinations of gossip datagrams, so that tests can simulate network partitions.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

/// A filter for the addresses that datagrams are sent to. Tests cut links with it.
#[derive(Clone)]
pub struct Reach(Arc<dyn Fn(SocketAddr) -> bool + Send + Sync>);

impl Reach {
    /// Allows only the addresses for which `reaches` returns true. It is called for each datagram.
    pub fn new(reaches: impl Fn(SocketAddr) -> bool + Send + Sync + 'static) -> Self {
        Self(Arc::new(reaches))
    }

    /// Whether datagrams may currently be sent to `to`.
    pub(super) fn reaches(&self, to: SocketAddr) -> bool {
        (self.0)(to)
    }
}

impl Default for Reach {
    /// Allows all addresses.
    fn default() -> Self {
        Self::new(|_| true)
    }
}

impl fmt::Debug for Reach {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Reach")
    }
}
