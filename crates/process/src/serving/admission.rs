//! Admits a request to its class of work, or refuses it. The router calls this once it knows the class, before it reads the body.

use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed};
use std::sync::{Arc, OnceLock};
use std::task::ready;
use std::time::Duration;

use http::Version;
use http::request::Parts;
use ruvector_cluster_security::{Class, Identity};
use tokio::time::Instant;

use super::activity::Activity;
use super::classes::Classes;
use super::shares::{REQUEST_BYTES, SMALL_BODY_BYTES, WAIT_BYTES};
use super::shortage::Resource;
use super::turns::Position;

/// How long a request of an operator or the cluster waits for a connection of its class. So a flood of `/v1/health` in an open
/// cluster takes turns with the operator's. The wait holds a slot that new connections need, so it is short, and clients get none.
const JOIN_WITHIN: Duration = Duration::from_millis(500);
/// The interval at which the first waiting request tries again.
const JOIN_EVERY: Duration = Duration::from_millis(2);
/// For this long after a connection found its class full, the members of the class make way.
const CONTENDED_FOR_MS: u64 = 50;

/// What a request asks for.
#[derive(Clone, Copy, Debug)]
pub struct Work {
    /// Its class.
    pub class: Class,
    /// Whether it is a watch or a long poll.
    pub is_wait: bool,
    /// The length of its body, if that is known.
    pub body_bytes: Option<u64>,
}

/// The refusal of a request whose class is full.
#[derive(Clone, Copy, Debug)]
pub struct Full {
    class: Class,
    resource: Resource,
}

impl fmt::Display for Full {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (class, resource) = (self.class.as_str(), self.resource.as_str());
        write!(f, "the {class} class has used up its {resource} on this node; nothing was done")
    }
}

/// Tracks one request of a connection, from its head to the end of its response. It is an extension of the request.
pub(super) struct RequestGuard {
    pub(super) classes: Arc<Classes>,
    pub(super) activity: Arc<Activity>,
    in_progress: AtomicBool,
    is_refused: AtomicBool,
    charge: OnceLock<Charge>,
}

impl RequestGuard {
    pub(super) fn new(classes: Arc<Classes>, activity: Arc<Activity>) -> Arc<Self> {
        activity.note_progress();
        activity.open_requests.fetch_add(1, AcqRel);
        activity.read_bytes.store(0, Relaxed);
        Arc::new(Self {
            classes,
            activity,
            in_progress: AtomicBool::new(false),
            is_refused: AtomicBool::new(false),
            charge: OnceLock::new(),
        })
    }

    /// Marks the request as in progress.
    pub(super) fn begin(&self) {
        if !self.in_progress.swap(true, AcqRel) {
            self.activity.requests_in_progress.fetch_add(1, AcqRel);
        }
    }

    /// Returns the class that the request was admitted to.
    pub(super) fn class(&self) -> Option<Class> {
        self.charge.get().map(|charge| charge.class)
    }

    /// Returns whether its connection should close after the response, to make way for others.
    pub(super) fn ends_connection(&self) -> bool {
        match self.class() {
            Some(Class::Cluster) => false,
            // The request's arrival is recent enough, and saves reading the clock.
            Some(class) => {
                self.activity.progress_ms() < self.classes.account(class).contended_until_ms.load(Relaxed)
            }
            None => self.is_refused.load(Relaxed),
        }
    }
}

impl Drop for RequestGuard {
    fn drop(&mut self) {
        if let Some(charge) = self.charge.get() {
            charge.release(&self.classes);
            if charge.is_wait {
                self.activity.waits.fetch_sub(1, AcqRel);
            }
        }
        self.activity.note_progress();
        self.activity.is_queued.store(false, Relaxed);
        self.activity.open_requests.fetch_sub(1, AcqRel);
        if self.in_progress.load(Acquire) {
            self.activity.requests_in_progress.fetch_sub(1, AcqRel);
        }
    }
}

/// What a request holds of its class's share.
#[derive(Clone, Copy)]
struct Charge {
    class: Class,
    bytes: usize,
    is_wait: bool,
}

impl Charge {
    fn release(&self, classes: &Classes) {
        let account = classes.account(self.class);
        account.request_bytes.fetch_sub(self.bytes, Relaxed);
        if self.is_wait {
            account.waits.fetch_sub(1, Relaxed);
        }
    }
}

/// An admitted request. One from the listener keeps its share until the end of its response, and any other until this is dropped.
pub struct Admitted<'a> {
    classes: &'a Classes,
    charge: Charge,
    /// The request on the listener, once it has taken the charge over.
    guard: Option<Arc<RequestGuard>>,
    /// Whether the handler runs within its connection's task, whose time is counted already.
    is_inline: bool,
}

impl Classes {
    /// Admits the request with this `head`. `identify` is called once for each connection, to name the callers of a full class.
    ///
    /// # Errors
    /// [`Full`]. Respond with 429.
    pub async fn admit(
        &self,
        work: Work,
        head: &Parts,
        identify: impl FnOnce() -> Option<Identity>,
    ) -> Result<Admitted<'_>, Full> {
        let class = work.class;
        let guard = head.extensions.get::<Arc<RequestGuard>>();
        let refuse = |resource| {
            if let Some(guard) = guard {
                guard.is_refused.store(true, Relaxed);
                guard.activity.dismiss();
            }
            self.note_refusal(class, resource);
            Full { class, resource }
        };
        let mut admitted = self.charge(work, guard.map(|guard| &*guard.activity)).map_err(refuse)?;
        let Some(guard) = guard else { return Ok(admitted) };
        let activity = &guard.activity;
        // A node may multiplex its own calls with its clients'. Those must not expose its connection to eviction.
        let is_of_node = head.version == Version::HTTP_2 && activity.class() == Some(Class::Cluster);
        if activity.class() != Some(class) && !is_of_node {
            activity.identity.get_or_init(identify);
            if !self.join_at_once(activity, class) && !Box::pin(self.join_later(activity, class)).await {
                return Err(refuse(Resource::Connections));
            }
        }
        if guard.charge.set(admitted.charge).is_ok() {
            if work.is_wait {
                activity.waits.fetch_add(1, AcqRel);
            }
            admitted.guard = Some(guard.clone());
            admitted.is_inline = head.version < Version::HTTP_2;
        }
        Ok(admitted)
    }

    /// Takes a request's memory, and the permit of a watch or long poll.
    fn charge(&self, work: Work, requester: Option<&Activity>) -> Result<Admitted<'_>, Resource> {
        let Work { class, is_wait, body_bytes } = work;
        let account = self.account(class);
        let body_bytes = body_bytes.and_then(|bytes| usize::try_from(bytes).ok()).unwrap_or(usize::MAX);
        let own_bytes = if is_wait { WAIT_BYTES } else { REQUEST_BYTES };
        let bytes = own_bytes + body_bytes.min(SMALL_BODY_BYTES);
        let used_bytes = account.request_bytes.fetch_add(bytes, Relaxed) + bytes;
        let lacks_permit = is_wait && account.waits.fetch_add(1, Relaxed) >= account.share.waits;
        // Dropping this returns both.
        let charge = Charge { class, bytes, is_wait };
        let admitted = Admitted { classes: self, charge, guard: None, is_inline: false };
        if lacks_permit {
            return Err(Resource::Waits);
        }
        // Evicted connections release their memory in a moment, so the request need not wait for that.
        if used_bytes > account.share.request_bytes
            && !self.make_room(class, Resource::RequestMemory, requester)
        {
            return Err(Resource::RequestMemory);
        }
        if self.has_too_many_unread(class) && !self.make_room(class, Resource::ResponseMemory, requester) {
            return Err(Resource::ResponseMemory);
        }
        Ok(admitted)
    }

    fn join_at_once(&self, activity: &Activity, class: Class) -> bool {
        let account = self.account(class);
        // Those that wait come first.
        let has_line = class >= Class::Operator
            && self.now_ms() < account.contended_until_ms.load(Relaxed)
            && account.line.try_lock().is_err();
        !has_line && self.join(activity, class)
    }

    fn join(&self, activity: &Activity, class: Class) -> bool {
        let has_joined = self.try_join(activity, class)
            || (self.make_room(class, Resource::Connections, Some(activity))
                && self.try_join(activity, class));
        if !has_joined {
            self.account(class).contended_until_ms.store(self.now_ms() + CONTENDED_FOR_MS, Relaxed);
        }
        has_joined
    }

    async fn join_later(&self, activity: &Activity, class: Class) -> bool {
        if class < Class::Operator {
            return false;
        }
        let Ok(_in_line) = self.account(class).line_length.try_acquire() else { return false };
        self.note_shortage(class, Resource::Connections);
        let joining = async {
            let _first = self.account(class).line.lock().await;
            while !self.join(activity, class) {
                tokio::time::sleep(JOIN_EVERY).await;
            }
        };
        activity.is_queued.store(true, Relaxed);
        let has_joined = tokio::time::timeout(JOIN_WITHIN, joining).await.is_ok();
        activity.note_progress();
        activity.is_queued.store(false, Relaxed);
        has_joined
    }
}

impl Admitted<'_> {
    /// Runs the request's handler within its class's share of the CPU time.
    pub async fn run<F: Future>(&self, mut handler: Pin<&mut F>) -> F::Output {
        let Some(turns) = &self.classes.account(self.charge.class).turns else { return handler.await };
        let mut position = Position::default();
        poll_fn(|context| {
            ready!(match &self.guard {
                Some(guard) => guard.activity.poll_turn(turns, &mut position, context),
                None => turns.poll_turn(&mut position, context),
            });
            if self.is_inline {
                return handler.as_mut().poll(context);
            }
            let started = Instant::now();
            let polled = handler.as_mut().poll(context);
            turns.charge(started);
            polled
        })
        .await
    }
}

impl Drop for Admitted<'_> {
    fn drop(&mut self) {
        if self.guard.is_none() {
            self.charge.release(self.classes);
        }
    }
}
