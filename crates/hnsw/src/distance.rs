//! Gives usearch a distance function that borrows the caller's data.
//!
//! usearch takes one `'static` function for the life of an index, and calls it with pointers to two of its vectors. Here, such a
//! vector has one component, whose bits are a [`Label`]. The function reads both labels, and passes them to the closure that the
//! current thread has lent with [`lend`]. That works because usearch, built without OpenMP, starts no threads.
#![expect(unsafe_code, reason = "usearch passes raw pointers")]

use std::cell::Cell;

use usearch::Index;

use crate::Label;

type Distance<'a> = &'a (dyn Fn(Label, Label) -> f32 + 'a);

thread_local! {
    /// Null, or the address of a [`Distance`] in a running call of [`lend`] on this thread.
    static LENT: Cell<*const ()> = const { Cell::new(std::ptr::null()) };
}

/// Restores the previous value of [`LENT`], also after a panic.
struct Loan(*const ());

impl Drop for Loan {
    fn drop(&mut self) {
        LENT.set(self.0);
    }
}

/// Runs `call`, in which usearch gets its distances from `distance`. A panic in `distance` aborts the process.
pub(crate) fn lend<T>(distance: Distance<'_>, call: impl FnOnce() -> T) -> T {
    let _loan = Loan(LENT.replace((&raw const distance).cast()));
    call()
}

/// Makes the index use the lent function. Loading a file undoes that.
pub(crate) fn install(index: &mut Index) -> Result<(), crate::Error> {
    if (index.dimensions(), index.scalar_kind()) != (1, usearch::ScalarKind::F32) {
        return Err("the index has vectors in place of labels".into());
    }
    let distance = |one: *const f32, other: *const f32| {
        let lent = LENT.get().cast::<Distance<'_>>();
        assert!(!lent.is_null(), "usearch needs a distance, but none is lent");
        // SAFETY: usearch passes vectors of this index, or a new one whose length it has checked. Each has 4 bytes, as checked above.
        let (one, other) =
            unsafe { (one.cast::<Label>().read_unaligned(), other.cast::<Label>().read_unaligned()) };
        // SAFETY: `lend` is on this thread's stack, so its argument is alive. Its `Loan` removes the address before it returns.
        let distance = unsafe { *lent };
        distance(one, other)
    };
    index.change_metric::<f32>(Box::new(distance));
    Ok(())
}
