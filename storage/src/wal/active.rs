//! Appends frames to the current segment file of the write-ahead log. A *frame* is a batch of records. The writer fills the space
//! after the last frame with zeros in advance.
//!
//! The zeros make syncs faster. Segment files are preallocated, which reserves their blocks without writing them. After the first
//! write to a preallocated block, a sync must also flush the file system's journal, and takes twice as long. By writing zeros to
//! many blocks at once, the writer pays that cost once. Otherwise many of the later small frames would each pay that cost. The
//! zeros don't affect recovery, because preallocated blocks that were never written read as zeros too.

use bytes::{Bytes, BytesMut};

use super::Segment;

/// Enough for hundreds of small frames, and still written within the time of one sync.
const ZEROS_BYTES: u64 = 128 << 10;

pub(super) struct Active {
    pub(super) number: u64,
    pub(super) segment: Segment,
    /// Where the next frame starts.
    pub(super) offset: u64,
    pub(super) zeros: Zeros,
}

impl Active {
    pub(super) fn new(number: u64, segment: Segment, offset: u64) -> Self {
        Self { number, segment, offset, zeros: Zeros::default() }
    }
}

/// Tracks how far a segment has been filled with zeros.
#[derive(Default)]
pub(super) struct Zeros {
    end: u64,
}

impl Zeros {
    /// Returns the bytes to write for a frame at `offset`. A small frame that ends beyond the zeros gets more of them appended,
    /// within `segment_bytes`.
    pub(super) fn pad(&mut self, frame: Bytes, offset: u64, segment_bytes: u64) -> Bytes {
        let frame_end = offset + frame.len() as u64;
        let zeros = ZEROS_BYTES.min(segment_bytes / 4);
        // Large frames would use up the zeros too soon to repay them.
        if frame_end <= self.end || frame.len() as u64 > zeros / 4 {
            return frame;
        }
        self.end = (frame_end + zeros).min(segment_bytes).max(frame_end);
        let mut padded = BytesMut::from(frame);
        padded.resize(usize::try_from(self.end - offset).unwrap_or(padded.len()), 0);
        padded.freeze()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_frames_are_padded_rarely_and_within_the_segment() {
        let mut zeros = Zeros::default();
        let mut written = |len: u64, offset| {
            let frame = Bytes::from(vec![1; len as usize]);
            let padded = zeros.pad(frame.clone(), offset, 4 * ZEROS_BYTES);
            assert!(padded.starts_with(&frame) && padded[frame.len()..].iter().all(|byte| *byte == 0));
            padded.len() as u64
        };
        assert_eq!(written(ZEROS_BYTES / 2, 0), ZEROS_BYTES / 2);
        assert_eq!(written(100, 0), 100 + ZEROS_BYTES);
        assert_eq!(written(100, ZEROS_BYTES), 100);
        assert_eq!(written(100, 3 * ZEROS_BYTES + 1), ZEROS_BYTES - 1, "up to the segment's end");
        assert_eq!(written(100, 4 * ZEROS_BYTES - 1), 100, "a frame is never cut");
    }
}
