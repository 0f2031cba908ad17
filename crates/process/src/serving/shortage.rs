//! Records that a class of work lacks a resource, logs it, and reports it with the callers that fill the class.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Mutex, MutexGuard, PoisonError};

use ruvector_cluster_security::{Class, ClassCaller, ClassUsage, FullClass};

use super::classes::Classes;

/// A class counts as full for this long after a shortage, so that a scrape or a heartbeat sees a short one too.
const FULL_FOR_MS: u64 = 30_000;
/// The minimum interval between log lines about one class.
const LOG_EVERY_MS: u64 = 60_000;

/// What a class can run out of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Resource {
    /// Connections.
    Connections,
    /// Watches and long polls.
    Waits,
    /// Memory for requests and read buffers.
    RequestMemory,
    /// Memory for responses that their clients have not read.
    ResponseMemory,
    /// Any limit that the router enforces itself.
    Permits,
}

impl Resource {
    pub(super) fn as_str(self) -> &'static str {
        match self {
            Self::Connections => "connections",
            Self::Waits => "watches and long polls",
            Self::RequestMemory => "memory for requests",
            Self::ResponseMemory => "memory for unread responses",
            Self::Permits => "permits",
        }
    }
}

/// The shortages of one class.
#[derive(Debug, Default)]
pub(super) struct Shortage {
    refused: AtomicU64,
    last: Mutex<Last>,
}

#[derive(Debug, Default)]
struct Last {
    /// What was lacking, and when.
    lack: Option<(Resource, u64)>,
    logged_ms: Option<u64>,
}

impl Shortage {
    fn last(&self) -> MutexGuard<'_, Last> {
        self.last.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Classes {
    /// Records that a request of `class` was refused for lack of `resource`.
    pub fn note_refusal(&self, class: Class, resource: Resource) {
        self.account(class).shortage.refused.fetch_add(1, Relaxed);
        self.note_shortage(class, resource);
    }

    pub(super) fn note_shortage(&self, class: Class, resource: Resource) {
        if let Some(turns) = &self.account(class).turns {
            turns.shorten();
            // Refused and evicted callers reconnect.
            self.handshakes.shorten();
        }
        let shortage = &self.account(class).shortage;
        let now_ms = self.now_ms();
        let mut last = shortage.last();
        last.lack = Some((resource, now_ms));
        if last.logged_ms.is_some_and(|logged_ms| now_ms.saturating_sub(logged_ms) < LOG_EVERY_MS) {
            return;
        }
        last.logged_ms = Some(now_ms);
        drop(last);
        tracing::warn!(refused = shortage.refused.load(Relaxed), "{}", self.describe(class, resource));
    }

    /// Returns what each class holds.
    pub fn usage(&self) -> Vec<ClassUsage> {
        let usage = |class| {
            let account = self.account(class);
            ClassUsage {
                class,
                connections: account.connections.load(Relaxed) as u64,
                memory_bytes: (account.request_bytes.load(Relaxed) + account.response_bytes.load(Relaxed))
                    as u64,
                refused: account.shortage.refused.load(Relaxed),
                full: self.lack(class).map(|resource| self.describe(class, resource)),
            }
        };
        Class::ALL.map(usage).into()
    }

    fn lack(&self, class: Class) -> Option<Resource> {
        let account = self.account(class);
        let (resource, at_ms) = account.shortage.last().lack?;
        if self.now_ms().saturating_sub(at_ms) < FULL_FOR_MS {
            return Some(resource);
        }
        // Leaked watches keep their class full, even if nobody asks for another.
        (account.waits.load(Relaxed) >= account.share.waits).then_some(Resource::Waits)
    }

    fn describe(&self, class: Class, resource: Resource) -> FullClass {
        let members: Vec<_> =
            self.open().values().filter(|one| one.class() == Some(class)).cloned().collect();
        let mut held = BTreeMap::<_, u64>::new();
        for member in members {
            let Some(address) = member.address else { continue };
            let identity = member.identity.get().and_then(Option::as_ref).map(ToString::to_string);
            *held.entry((address, identity)).or_default() +=
                u64::from(member.open_requests.load(Relaxed).max(1));
        }
        let mut held = Vec::from_iter(held);
        held.sort_by_key(|(_, count)| Reverse(*count));
        let mut callers = Vec::new();
        for ((address, identity), held) in held.into_iter().take(FullClass::MAX_CALLERS) {
            callers.push(ClassCaller { address: address.to_canonical().to_string(), identity, held });
        }
        FullClass { class: class.as_str().to_owned(), resource: resource.as_str().to_owned(), callers }
    }
}
