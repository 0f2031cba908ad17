//! Recovers the write-ahead log at startup. Recovery finds the log's segment files, replays their records, and truncates a torn
//! last write.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use bytes::Bytes;

use super::frame::{self, FORMAT, SEGMENT_HEADER_BYTES, SegmentHeader, Unreadable};
use super::index::{Index, Location};
use super::{Record, Segment, WalError, WalOptions};
use crate::disk::{Disk, DiskFile, OpenMode, read_all};
use crate::error::Damage;

/// How many zeros must follow the last frame for the rest of a segment to count as unused.
const UNUSED_BYTES: usize = 4096;

/// The log as recovered from its files.
pub(super) struct Recovered {
    pub(super) index: Index,
    pub(super) segments: BTreeMap<u64, Segment>,
    /// The sequence number that the next frame gets.
    pub(super) sequence: u64,
    /// The segment and offset for the next frame. `None` if a new segment is needed.
    pub(super) end: Option<(u64, u64)>,
    /// The number for the next new segment.
    pub(super) next_number: u64,
}

/// Returns the file name of segment `number`.
pub(super) fn segment_name(number: u64) -> String {
    format!("wal-{number:016x}.log")
}

/// Parses the segment number from a file name.
fn segment_number(name: &str) -> Option<u64> {
    let digits = name.strip_prefix("wal-")?.strip_suffix(".log")?;
    (digits.len() == 16).then(|| u64::from_str_radix(digits, 16).ok()).flatten()
}

pub(crate) fn first_segment_name() -> String {
    segment_name(1)
}

pub(crate) fn is_segment(name: &str) -> bool {
    segment_number(name).is_some()
}

pub(super) fn failed(what: String) -> impl FnOnce(io::Error) -> WalError {
    move |source| WalError::Failed { what, source: Arc::new(source) }
}

/// Recovers the log. `marked` is its frame count at the last clean close, and `synced` the last count of a killed process.
pub(super) async fn recover(
    disk: &Arc<dyn Disk>,
    options: &WalOptions,
    marked: Option<u64>,
    synced: Option<u64>,
) -> Result<Recovered, WalError> {
    let listing = failed(format!("cannot list {}", disk.describe("")));
    let mut numbers: Vec<u64> =
        disk.list().await.map_err(listing)?.iter().filter_map(|n| segment_number(n)).collect();
    numbers.sort_unstable();
    let mut replay = Replay {
        disk,
        salt: options.salt,
        required: RequiredEnd {
            entry: options.floor,
            frames: marked.unwrap_or(0),
            synced: synced.unwrap_or(0),
        },
        recovered: Recovered {
            index: Index::default(),
            segments: BTreeMap::new(),
            sequence: 0,
            end: None,
            next_number: 1,
        },
        previous_end: Default::default(),
    };
    let (leftover, live) = numbers.split_at(contiguous_from(&numbers));
    let unused = replay.unused_last(live).await?;
    check_active_exists(disk, &numbers, live.len() - usize::from(unused))?;
    replay.recovered.next_number = numbers.last().map_or(1, |last| last + u64::from(!unused));
    for (at, number) in live[..live.len() - usize::from(unused)].iter().enumerate() {
        let last = at + 1 + usize::from(unused) == live.len();
        replay.segment(*number, at == 0, last).await?;
    }
    let (mut recovered, required) = (replay.recovered, replay.required);
    if let Some(missing) = recovered.index.first_missing() {
        let first = live.first().copied().unwrap_or(1);
        let file = disk.describe(&segment_name(first.saturating_sub(1)));
        return Err(
            Damage::new(file, 0, format!("the segment that holds log entry {missing} is missing")).into()
        );
    }
    required.check(disk, &recovered)?;
    // Only now is it certain that the segments before a gap are unneeded, and were left by an interrupted removal.
    let stale = leftover.iter().chain(live.last().filter(|_| unused));
    for number in stale {
        let name = segment_name(*number);
        disk.remove(&name).await.map_err(failed(format!("cannot remove {}", disk.describe(&name))))?;
    }
    recovered.index.durable();
    Ok(recovered)
}

/// Reads a segment, without the preallocated space at its end. Reading that space would fill the page cache with zeros, which
/// takes most of a node's startup time.
///
/// Some file systems have reported data as holes, and others store zeros as holes. So this reads the whole file, unless the
/// reported data consists of intact frames and is followed by zeros.
async fn read_used(file: &dyn DiskFile, salt: u64) -> io::Result<Bytes> {
    let data_end = usize::try_from(file.data_end().await?).map_err(io::Error::other)?;
    let len = data_end.max(SEGMENT_HEADER_BYTES) + UNUSED_BYTES;
    let bytes = file.read_at(0, len).await?;
    if bytes.len() < len {
        return Ok(bytes);
    }
    let mut end = SEGMENT_HEADER_BYTES;
    while let Some((_, frame_len)) = frame::check_frame(&bytes[end..], salt) {
        end += frame_len;
    }
    if frame::written_bytes(&bytes) <= end && end + UNUSED_BYTES <= len {
        return Ok(bytes);
    }
    read_all(file).await
}

fn count_frames(count: u64) -> String {
    if count == 1 { "1 frame".to_owned() } else { format!("{count} frames") }
}

/// Returns the start of the last run of contiguous numbers.
fn contiguous_from(numbers: &[u64]) -> usize {
    let mut from = numbers.len().saturating_sub(1);
    while from > 0 && numbers[from - 1] + 1 == numbers[from] {
        from -= 1;
    }
    from
}

/// Rejects an unused last segment without a predecessor, which means that the end of the log was deleted. A segment is allocated
/// only once its predecessor is active, and the predecessor stays until a later segment is active.
fn check_active_exists(disk: &Arc<dyn Disk>, numbers: &[u64], in_use: usize) -> Result<(), WalError> {
    match numbers.last() {
        Some(last) if in_use == 0 && *last > 1 => {
            let file = disk.describe(&segment_name(last - 1));
            Err(Damage::new(file, 0, "the last segment of the log is missing").into())
        }
        _ => Ok(()),
    }
}

/// The minimum that the log must contain. A shorter log is corrupt.
struct RequiredEnd {
    /// An entry that was committed or applied.
    entry: Option<u64>,
    /// The frame count at the last clean close.
    frames: u64,
    /// The frame count that a killed process had synced.
    synced: u64,
}

impl RequiredEnd {
    fn check(&self, disk: &Arc<dyn Disk>, recovered: &Recovered) -> Result<(), WalError> {
        let extent = &recovered.index.extent;
        let (number, offset) = recovered.end.unwrap_or((recovered.next_number.saturating_sub(1).max(1), 0));
        let refuse = |why: String| Err(Damage::new(disk.describe(&segment_name(number)), offset, why).into());
        let entry = self.entry.max(extent.committed.as_ref().map(|c| c.0));
        if let Some(entry) = entry
            && extent.end().is_none_or(|end| end < entry)
        {
            let ends = extent.end().map_or("is empty".to_owned(), |end| format!("ends at entry {end}"));
            return refuse(format!("the log {ends}, but entry {entry} was committed"));
        }
        if recovered.sequence < self.frames {
            let lost = self.frames - recovered.sequence;
            return refuse(format!(
                "the log is missing {} that it had at its last clean shutdown",
                count_frames(lost)
            ));
        }
        if recovered.sequence < self.synced {
            let lost = count_frames(self.synced - recovered.sequence);
            return refuse(format!("the log is missing {lost} that it had synced"));
        }
        Ok(())
    }
}

struct Replay<'a> {
    disk: &'a Arc<dyn Disk>,
    salt: u64,
    required: RequiredEnd,
    recovered: Recovered,
    /// The previous segment's name and end offset.
    previous_end: (String, u64),
}

impl Replay<'_> {
    async fn load(&self, number: u64) -> Result<(Segment, Bytes), WalError> {
        let name = segment_name(number);
        let path = self.disk.describe(&name);
        let what = format!("cannot read {path}");
        let file = self.disk.open(&name, OpenMode::Existing).await.map_err(failed(what.clone()))?;
        let bytes = read_used(file.as_ref(), self.salt).await.map_err(failed(what))?;
        Ok((Segment { name: path, file, max_index: None }, bytes))
    }

    /// Returns whether the last segment was preallocated but never used, meaning that its header was not completely written.
    async fn unused_last(&self, live: &[u64]) -> Result<bool, WalError> {
        let Some(number) = live.last() else { return Ok(false) };
        let (segment, bytes) = self.load(*number).await?;
        if frame::decode_header(&bytes, self.salt, *number) != SegmentHeader::Unreadable
            && frame::check_frame(&bytes[SEGMENT_HEADER_BYTES..], self.salt).is_some()
        {
            return Ok(false);
        }
        match frame::decode_header(&bytes, self.salt, *number) {
            SegmentHeader::Newer(_) | SegmentHeader::Foreign => return Ok(false),
            SegmentHeader::Ours | SegmentHeader::Unreadable => {}
        }
        match frame::find_frame(&bytes, 0, self.salt) {
            None => Ok(true),
            Some(at) => {
                let why = format!("the segment header is corrupt, but an intact frame follows at byte {at}");
                Err(Damage::new(&segment.name, 0, why).into())
            }
        }
    }

    async fn segment(&mut self, number: u64, first: bool, last: bool) -> Result<(), WalError> {
        let (mut segment, bytes) = self.load(number).await?;
        match frame::decode_header(&bytes, self.salt, number) {
            SegmentHeader::Ours => {}
            SegmentHeader::Newer(found) => {
                return Err(WalError::Newer { file: segment.name, offset: 7, found, supported: FORMAT });
            }
            SegmentHeader::Foreign => {
                let why = "the segment belongs to another directory, or was renamed";
                return Err(Damage::new(&segment.name, 8, why).into());
            }
            SegmentHeader::Unreadable => {
                return Err(Damage::new(&segment.name, 0, "the segment header is corrupt").into());
            }
        }
        let (mut offset, mut last_frame) = (SEGMENT_HEADER_BYTES, 0);
        let mut begun = false;
        loop {
            match frame::decode_frame(&bytes, offset, self.salt) {
                Ok(found) if (first && !begun) || found.sequence == self.recovered.sequence => {
                    self.frame(&mut segment, number, offset, &found, !begun && first)?;
                    last_frame = if begun { offset } else { 0 };
                    offset += found.len;
                    begun = true;
                }
                Ok(found) if begun => {
                    let why = format!(
                        "found frame {}, but expected frame {}",
                        found.sequence, self.recovered.sequence
                    );
                    return Err(Damage::new(&segment.name, offset as u64, why).into());
                }
                Ok(found) => {
                    let lost = found.sequence.saturating_sub(self.recovered.sequence);
                    let (file, offset) = self.previous_end.clone();
                    let why = format!("the segment is missing {} at its end", count_frames(lost));
                    return Err(Damage::new(file, offset, why).into());
                }
                Err(Unreadable::Newer { offset: at, format, kind }) => {
                    tracing::error!(file = segment.name, kind, "a log record was written by a newer version");
                    let offset = (offset + at) as u64;
                    return Err(WalError::Newer {
                        file: segment.name,
                        offset,
                        found: format,
                        supported: FORMAT,
                    });
                }
                Err(Unreadable::NoFrame) => break,
            }
        }
        if last {
            self.end(&segment, number, &bytes, offset).await?;
            self.make_durable(&segment, last_frame as u64, bytes.slice(last_frame..offset)).await?;
        } else if frame::written_bytes(&bytes) > offset {
            return Err(Damage::new(&segment.name, offset as u64, "a frame is corrupt").into());
        }
        self.previous_end = (segment.name.clone(), offset as u64);
        self.recovered.segments.insert(number, segment);
        Ok(())
    }

    fn frame(
        &mut self,
        segment: &mut Segment,
        number: u64,
        offset: usize,
        found: &frame::Frame,
        base: bool,
    ) -> Result<(), WalError> {
        for (at, record) in &found.records {
            let offset = (offset as u64) + u64::from(*at);
            // Each segment starts with the log's state so far. Apply it for the oldest segment, and only verify it for the
            // others.
            if let Record::State { first, next } = record {
                let extent = &self.recovered.index.extent;
                if !base && (extent.first, extent.next) != (*first, *next) {
                    let why = format!(
                        "the log should hold {first}..{next} here, not {}..{}",
                        extent.first, extent.next
                    );
                    return Err(Damage::new(&segment.name, offset, why).into());
                }
                if !base {
                    continue;
                }
            }
            if let Record::Entry { index, .. } = record {
                segment.max_index = segment.max_index.max(Some(*index));
            }
            if let Record::Reset { .. } = record {
                segment.max_index = None;
                self.recovered.segments.values_mut().for_each(|s| s.max_index = None);
            }
            if self.recovered.index.apply(record, Some(Location { segment: number, offset })).is_none() {
                let why = "a record is not contiguous with the log";
                return Err(Damage::new(&segment.name, offset, why).into());
            }
        }
        self.recovered.sequence = found.sequence + 1;
        Ok(())
    }

    /// Rewrites and syncs the last frame. After a kill or a failed sync, this frame (and no other) may exist only in the page
    /// cache. A sync without a write would then not cover it.
    async fn make_durable(&self, segment: &Segment, offset: u64, last_frame: Bytes) -> Result<(), WalError> {
        let what = failed(format!("cannot sync {}", segment.name));
        segment.file.write_synced(offset, last_frame).await.map_err(|e| what(e.into()))
    }

    /// Checks what follows the last valid frame. Truncates a torn write, and rejects corruption.
    async fn end(
        &mut self,
        segment: &Segment,
        number: u64,
        bytes: &[u8],
        offset: usize,
    ) -> Result<(), WalError> {
        self.recovered.end = Some((number, offset as u64));
        let unfinished = frame::written_bytes(bytes).saturating_sub(offset);
        if unfinished == 0 {
            return Ok(());
        }
        if let Some(at) = frame::find_frame(bytes, offset, self.salt) {
            let why = format!("a frame is corrupt, but an intact frame follows at byte {at}");
            return Err(Damage::new(&segment.name, offset as u64, why).into());
        }
        // Check before truncating, so that a rejected log is left unchanged.
        self.required.check(self.disk, &self.recovered)?;
        tracing::warn!(file = segment.name, offset, "truncating a torn write at the end of the log");
        let what = failed(format!("cannot truncate {}", segment.name));
        // Zero the bytes in place. If the file shrank, a full disk might not give the space back.
        let zeros = Bytes::from(vec![0; unfinished]);
        segment.file.write_synced(offset as u64, zeros).await.map_err(|e| what(e.into()))
    }
}

#[cfg(test)]
mod tests {
    use async_trait::async_trait;

    use super::*;
    use crate::disk::RealDisk;

    const SALT: u64 = 7;
    const SIZE: usize = 4 << 20;

    /// Creates a preallocated segment with two frames that end in zeros. Also returns where each frame ends.
    async fn segment(disk: &RealDisk) -> (Arc<dyn DiskFile>, [usize; 2]) {
        let file = disk.open("segment", OpenMode::Fresh).await.unwrap();
        file.preallocate(SIZE as u64).await.unwrap();
        let (mut ends, mut end) = ([0; 2], SEGMENT_HEADER_BYTES);
        for index in 0..2 {
            let entry = Record::Entry { index, body: Bytes::from(vec![0; 5 * UNUSED_BYTES]) };
            let (frame, _) = frame::encode_frame(SALT, index, &[entry]);
            file.write_synced(end as u64, frame.clone()).await.unwrap();
            end += frame.len();
            ends[index as usize] = end;
        }
        (file, ends)
    }

    /// A file whose file system reports that its data ends at the given offset.
    struct Reporting(Arc<dyn DiskFile>, usize);

    #[async_trait]
    impl DiskFile for Reporting {
        async fn read_at(&self, offset: u64, len: usize) -> io::Result<Bytes> {
            self.0.read_at(offset, len).await
        }
        async fn write_at(&self, offset: u64, bytes: Bytes) -> io::Result<()> {
            self.0.write_at(offset, bytes).await
        }
        async fn sync_data(&self) -> io::Result<()> {
            self.0.sync_data().await
        }
        async fn size_bytes(&self) -> io::Result<u64> {
            self.0.size_bytes().await
        }
        async fn data_end(&self) -> io::Result<u64> {
            Ok(self.1 as u64)
        }
        async fn preallocate(&self, len: u64) -> io::Result<()> {
            self.0.preallocate(len).await
        }
    }

    #[tokio::test]
    async fn unused_space_is_skipped_only_after_the_last_frame() {
        let dir = tempfile::tempdir().unwrap();
        let (file, [first, last]) = segment(&RealDisk::new(dir.path().to_owned())).await;
        assert!(file.data_end().await.unwrap() >= last as u64);
        let read = async |data_end| read_used(&Reporting(file.clone(), data_end), SALT).await.unwrap().len();
        assert_eq!(read(last).await, last + UNUSED_BYTES);
        for false_hole in [0, first - UNUSED_BYTES, first, first + 100, last - 1] {
            assert_eq!(read(false_hole).await, SIZE, "hole at {false_hole}");
        }
    }
}
