//! The size of each class's share. docs/reference/limits.md has the same table.

use ruvector_cluster_security::Class;

/// Connections are divided in this many parts. Two belong to no class, so that a new connection can always send its first request.
const PARTS: usize = 16;
/// The parts that any class may use. Clients have only these.
const COMMON_PARTS: usize = 10;

/// The memory for the read buffers of connections that have no class yet: a thousand heads of the largest size.
pub(super) const UNCLASSIFIED_BYTES: usize = 64 << 20;
/// What a request counts besides its body. So the three lower classes have at most 13,312 in flight, which leaves some of a control
/// node's 16,384 linearizable reads to the cluster.
pub(super) const REQUEST_BYTES: usize = 16 << 10;
/// What a watch or long poll counts instead. It also covers a response of this size, so only larger ones are counted.
pub(super) const WAIT_BYTES: usize = 4 << 10;
/// The part of a body that counts here. Both kinds of node have budgets for the rest, in which this part is exempt.
pub const SMALL_BODY_BYTES: usize = 64 << 10;

/// The limits of one class.
#[derive(Clone, Copy, Debug)]
pub(super) struct Share {
    /// The connections that no other class may use.
    pub(super) reserved_connections: usize,
    /// Watches and long polls. They leave a fifth of their connections to other requests.
    pub(super) waits: usize,
    /// The memory for requests, their small bodies, and read buffers.
    pub(super) request_bytes: usize,
}

impl Share {
    /// Returns the share of `class` on a listener with this many connections.
    pub(super) fn of(class: Class, connections: usize) -> Self {
        let (reserved_parts, request_bytes) = match class {
            Class::Client => (0, 128 << 20),
            Class::Monitoring => (1, 16 << 20),
            Class::Operator => (1, 64 << 20),
            Class::Cluster => (2, 512 << 20),
        };
        let reserved_connections = connections * reserved_parts / PARTS;
        let for_waits = match class {
            Class::Client | Class::Cluster => reserved_connections + common_connections(connections),
            Class::Monitoring | Class::Operator => reserved_connections,
        };
        Self { reserved_connections, waits: for_waits * 4 / 5, request_bytes }
    }
}

pub(super) fn common_connections(connections: usize) -> usize {
    connections * COMMON_PARTS / PARTS
}

/// Returns how many requests may wait to join one class. Two classes have such a line, so half of the unclassified slots remain.
pub(super) fn line_length(connections: usize) -> usize {
    connections.div_ceil(2 * PARTS)
}
