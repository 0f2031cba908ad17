//! Asks the processor to load memory into its cache. Unlike a read, that does not hold up the instructions behind it.

/// The size of a cache line.
const LINE_WORDS: usize = 16;

/// Starts to load `words`. A search of a graph mostly waits for memory, and this way it waits for many lines at once.
#[inline]
pub fn prefetch(words: &[u32]) {
    words.iter().step_by(LINE_WORDS).chain(words.last()).for_each(prefetch_line);
}

#[cfg(target_arch = "x86_64")]
#[expect(unsafe_code, reason = "safe Rust has no prefetch instruction")]
#[inline]
fn prefetch_line(word: &u32) {
    use std::arch::x86_64::{_MM_HINT_T1, _mm_prefetch};
    // SAFETY: the instruction needs SSE, which every x86-64 processor has. It changes no memory.
    unsafe { _mm_prefetch::<_MM_HINT_T1>(std::ptr::from_ref(word).cast()) }
}

#[cfg(not(target_arch = "x86_64"))]
#[inline]
fn prefetch_line(word: &u32) {
    std::hint::black_box(*word);
}
