//! Writes large ranges of a new copy's fill directly to the database. The journal would only add a second write of the same rows.
//!
//! A crash or an error may leave a part of such a range. That is harmless, since a copy that is being filled serves nobody, and the
//! next fill compares all its entries.

use ruvector_cluster_protocol::ids::Epoch;

use super::*;

/// The maximum number of flushes for one range. Forwarded writes wait for them.
const MAX_FLUSHES: usize = 2;

impl<S: ShardStore> Copy<S> {
    /// Whether a range should bypass the journal.
    pub(in crate::storage::journaled) fn is_direct(
        &self,
        epoch: Epoch,
        base: Position,
        chunk: &Chunk,
    ) -> bool {
        let content = unpoison(self.content.read());
        chunk.size_bytes() >= S::MIN_DIRECT_BYTES
            && chunk.writes.len() + content.unflushed_rows() <= S::ROWS_PER_WRITE.saturating_mul(MAX_FLUSHES)
            && !self.needs_reopen()
            && content.may_fill_directly(epoch, base, chunk)
    }

    /// Makes such a range durable. No flush or other action may be in progress. Returns false if the database has not taken all
    /// rows. The caller must then journal the range, and maintenance retries the flush and reports its error.
    pub(in crate::storage::journaled) fn fill_directly(&self, chunk: &Chunk) -> Result<bool, StoreError> {
        self.has_unlisted_rows.store(true, Ordering::SeqCst);
        let rest = unpoison(self.content.write()).fill_directly(chunk);
        let flushed = (0..MAX_FLUSHES).try_for_each(|_| self.flush().map(drop));
        if let Err(error @ StoreError::Damaged(_)) = flushed {
            return Err(error);
        }
        if flushed.is_err() || unpoison(self.content.read()).has_unflushed_of(chunk) {
            return Ok(false);
        }
        rest.map_or(Ok(()), |record| self.log(vec![record])).map(|()| true)
    }
}
