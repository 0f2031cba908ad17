//! Divides an amount of memory fairly among tenants. It is a pool of [`Permits`], one for each KiB.

use std::fmt;

use super::{Permit, Permits, Tenant};
use crate::gateway::request_error::RequestError;

/// The bytes of one permit. With one permit for each byte, the arithmetic of the shares would overflow.
const PERMIT_BYTES: usize = 1 << 10;

/// The memory budget for one kind of data. Clones share it.
#[derive(Clone)]
pub struct ByteBudget {
    permits: Permits,
    bytes: usize,
    exempt_bytes: usize,
    what: &'static str,
}

/// One request's part of a budget, released on drop.
pub struct ReservedBytes {
    budget: ByteBudget,
    tenant: Tenant,
    held: Option<Permit>,
}

impl ByteBudget {
    /// Creates a budget in which a lone tenant gets `bytes`. It has half as much again. The first `exempt_bytes` of each request
    /// don't count, so large requests never cause the rejection of small ones. Errors name the requests as `what`.
    pub fn new(bytes: usize, exempt_bytes: usize, what: &'static str) -> Self {
        Self { permits: Permits::new(bytes.div_ceil(PERMIT_BYTES)), bytes, exempt_bytes, what }
    }

    /// Starts an empty reservation.
    pub fn reservation(&self, tenant: Tenant) -> ReservedBytes {
        ReservedBytes { budget: self.clone(), tenant, held: None }
    }
}

impl ReservedBytes {
    /// Extends the reservation to `bytes`. A request that exceeds the whole budget is accepted if it is the only one.
    ///
    /// # Errors
    /// [`RequestError::Overloaded`] if that exceeds the tenant's share.
    pub fn grow_to(&mut self, bytes: usize) -> Result<(), RequestError> {
        let budget = &self.budget;
        let counted = bytes.saturating_sub(budget.exempt_bytes).min(budget.bytes);
        let more = counted.saturating_sub(self.counted_bytes()).div_ceil(PERMIT_BYTES);
        if more == 0 {
            return Ok(());
        }
        let permit = budget.permits.try_acquire(self.tenant, more).ok_or_else(|| self.overloaded())?;
        match &mut self.held {
            Some(held) => held.merge(permit),
            None => self.held = Some(permit),
        }
        Ok(())
    }

    /// Returns the bytes that count against the budget.
    pub fn counted_bytes(&self) -> usize {
        self.held.as_ref().map_or(0, Permit::count) * PERMIT_BYTES
    }

    pub(super) fn release(&mut self) {
        self.held = None;
    }

    pub(super) fn overloaded(&self) -> RequestError {
        RequestError::Overloaded(self.budget.what)
    }
}

impl fmt::Debug for ReservedBytes {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} bytes of {}", self.counted_bytes(), self.budget.what)
    }
}
