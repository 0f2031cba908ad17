//! Decides whom a node serves without authentication. Every listener of every program asks this module.
//!
//! The rule: beyond loopback, a caller must authenticate, unless an operator has passed `--insecure-listen`. An embedded `Cluster`
//! has no flags, and also serves the private network and its members.
//!
//! The rule looks at the caller's address, not at the listener's. So it also covers a node that has TLS but doesn't enforce
//! security, and a data node that learns of its operator's consent only after it has begun to listen.
//!
//! Caveat: NAT and proxies hide a caller's address. The node judges the address that it sees.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::roster::Denied;

/// The minimum interval between log lines about refused callers, since anyone can cause them.
const LOG_EVERY: Duration = Duration::from_secs(60);

/// The callers that a node serves without authentication, unless security is enforced. Each includes those before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Audience {
    /// Callers at a loopback address.
    #[default]
    Loopback,
    /// Callers at a private address, and the cluster's seeds and members. The default of an embedded cluster.
    Private,
    /// All callers, because of `--insecure-listen`.
    Anyone,
}

impl Audience {
    /// Returns the smallest audience that includes `address`.
    pub fn of(address: IpAddr) -> Self {
        match address.to_canonical() {
            address if address.is_loopback() => Self::Loopback,
            IpAddr::V4(v4) if v4.is_private() || v4.is_link_local() => Self::Private,
            // 100.64.0.0/10 (RFC 6598), which overlay networks and some Kubernetes clusters use.
            IpAddr::V4(v4) if matches!(v4.octets(), [100, 64..=127, _, _]) => Self::Private,
            IpAddr::V6(v6) if v6.is_unique_local() || v6.is_unicast_link_local() => Self::Private,
            IpAddr::V4(_) | IpAddr::V6(_) => Self::Anyone,
        }
    }

    /// Checks the address of a listener that can authenticate nobody, and so would refuse all callers outside this audience.
    ///
    /// # Errors
    /// A message with the remedy.
    pub fn check_listener(self, listen: SocketAddr) -> Result<(), String> {
        if Self::of(listen.ip()) <= self {
            return Ok(());
        }
        Err(format!(
            "{listen} is not a loopback address, and callers are not authenticated: pass --insecure-listen if the network is trusted"
        ))
    }
}

/// The address that a request came from, as an extension of the request. The listener of `ruvector-cluster-process` adds it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CallerAddress(pub IpAddr);

/// Applies a node's [`Audience`]. Its listeners share one gate, and cloning is cheap. The default admits only loopback.
#[derive(Clone, Debug, Default)]
pub struct Gate(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    audience: RwLock<Audience>,
    members: RwLock<BTreeSet<IpAddr>>,
    logged_at: Mutex<Option<Instant>>,
}

impl Gate {
    /// Creates a gate that knows no members yet.
    pub fn new(audience: Audience) -> Self {
        Self(Arc::new(Inner { audience: audience.into(), ..Inner::default() }))
    }

    /// Returns the current audience.
    pub fn audience(&self) -> Audience {
        *self.0.audience.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Replaces the audience. That affects the next request, also on open connections.
    pub fn set_audience(&self, audience: Audience) {
        *self.0.audience.write().unwrap_or_else(PoisonError::into_inner) = audience;
    }

    /// Replaces the addresses of the cluster's seeds and members.
    pub fn set_members(&self, addresses: impl IntoIterator<Item = IpAddr>) {
        let addresses = addresses.into_iter().map(|address| address.to_canonical()).collect();
        *self.0.members.write().unwrap_or_else(PoisonError::into_inner) = addresses;
    }

    /// Returns whether a seed or a member has this address.
    pub fn is_member(&self, address: IpAddr) -> bool {
        self.0.members.read().unwrap_or_else(PoisonError::into_inner).contains(&address.to_canonical())
    }

    /// Returns whether `caller` is served without authentication.
    pub fn admits(&self, caller: IpAddr) -> bool {
        let audience = self.audience();
        Audience::of(caller) <= audience || (audience == Audience::Private && self.is_member(caller))
    }

    /// Like [`Gate::admits`], and logs a refusal.
    ///
    /// # Errors
    /// [`Denied`], with 403 and the remedy.
    pub fn check(&self, caller: IpAddr) -> Result<(), Denied> {
        if self.admits(caller) {
            return Ok(());
        }
        let (served, option) = match self.audience() {
            Audience::Private => (
                "private addresses and the cluster's seeds and members",
                "set `insecure_listen` in each ClusterConfig",
            ),
            Audience::Loopback | Audience::Anyone => (
                "loopback addresses",
                "start this node, or the control nodes of a data node, with --insecure-listen",
            ),
        };
        let detail = format!(
            "without authentication, this node serves only {served}, and not {}: use TLS and a token, or {option} if the \
             network is trusted",
            caller.to_canonical()
        );
        let mut logged_at = self.0.logged_at.lock().unwrap_or_else(PoisonError::into_inner);
        if logged_at.is_none_or(|at| at.elapsed() >= LOG_EVERY) {
            *logged_at = Some(Instant::now());
            tracing::warn!(detail, "refused a caller");
        }
        Err(Denied::outside_audience(detail))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[test]
    fn each_range_ends_where_its_standard_says() {
        let loopback = "127.0.0.1 127.255.0.9 ::1 ::ffff:127.0.0.1";
        let private = "10.0.0.1 172.16.0.0 172.31.255.255 192.168.0.1 169.254.0.1 100.64.0.0 100.127.255.255 fc00::1 fdff::1 \
                       fe80::1 ::ffff:10.0.0.1";
        let public = "0.0.0.0 :: 11.0.0.0 172.15.255.255 172.32.0.0 192.169.0.0 100.63.255.255 100.128.0.0 203.0.113.7 \
                      2001:db8::1 fe00::1 ::ffff:203.0.113.7 64:ff9b::10.0.0.1";
        for (texts, audience) in
            [(loopback, Audience::Loopback), (private, Audience::Private), (public, Audience::Anyone)]
        {
            for text in texts.split_whitespace() {
                assert_eq!(Audience::of(address(text)), audience, "{text}");
            }
        }
    }

    #[test]
    fn public_caller_needs_consent_or_membership() {
        let callers = ["127.0.0.1", "10.0.0.1", "::ffff:203.0.113.7", "203.0.113.8"].map(address);
        for (audience, admitted) in [
            (Audience::Loopback, [true, false, false, false]),
            (Audience::Private, [true, true, true, false]),
            (Audience::Anyone, [true, true, true, true]),
        ] {
            let gate = Gate::new(audience);
            gate.set_members([address("203.0.113.7")]);
            assert_eq!(callers.map(|caller| gate.check(caller).is_ok()), admitted, "{audience:?}");
        }
    }

    #[test]
    fn listener_without_authentication_needs_consent_beyond_loopback() {
        for listen in ["0.0.0.0:1", "[::]:1", "10.0.0.1:1"].map(|text| text.parse().unwrap()) {
            assert!(Audience::Loopback.check_listener(listen).unwrap_err().contains("--insecure-listen"));
            assert_eq!(Audience::Anyone.check_listener(listen), Ok(()));
        }
        assert_eq!(Audience::Loopback.check_listener("[::ffff:127.0.0.1]:1".parse().unwrap()), Ok(()));
    }
}
