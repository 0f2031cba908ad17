//! Defines the trait for reading the time. All code uses this trait, so that a simulation can substitute its own clock.

use std::time::{SystemTime, UNIX_EPOCH};

/// A monotonic clock and a wall clock. Implementations must not panic or block.
pub trait Clock: Send + Sync + 'static {
    /// Returns milliseconds of a monotonic clock that keeps running while the machine is suspended. Leases use it. Its origin is
    /// arbitrary.
    fn boot_ms(&self) -> u64;

    /// Returns wall-clock milliseconds since the Unix epoch. Use it only for timestamps that people read, never for decisions.
    fn wall_ms(&self) -> u64;
}

/// The system's clocks: `CLOCK_BOOTTIME` and the wall clock.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemClock;

impl Clock for SystemClock {
    fn boot_ms(&self) -> u64 {
        #[cfg(target_os = "linux")]
        let id = rustix::time::ClockId::Boottime;
        #[cfg(not(target_os = "linux"))]
        let id = rustix::time::ClockId::Monotonic;
        let now = rustix::time::clock_gettime(id);
        u64::try_from(now.tv_sec).unwrap_or(0) * 1_000 + u64::try_from(now.tv_nsec).unwrap_or(0) / 1_000_000
    }

    #[expect(clippy::disallowed_methods, reason = "the only place that reads the system clock")]
    fn wall_ms(&self) -> u64 {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
    }
}
