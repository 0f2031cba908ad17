//! Damages one file in place, so that a process that has it open sees the damage too.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use ruvector_cluster_witness::SharedRng;

const PAGE_BYTES: usize = 4_096;
/// Half of the damage hits this many bytes at a file's start or end, where headers and the last write are.
const EDGE_BYTES: usize = 64;
/// After this many zeros, the rest of a file counts as preallocated space.
const UNUSED_BYTES: u64 = 1 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Damage {
    FlipBit,
    ZeroPage,
    Cut,
    Delete,
}

/// A file after its damage.
pub(super) struct Damaged {
    pub(super) path: PathBuf,
    /// What was done. A file without content can only be deleted.
    pub(super) damage: Damage,
    pub(super) offset: usize,
    /// `None` if the file was deleted.
    content: Option<Vec<u8>>,
}

impl Damage {
    pub(super) const ALL: [Self; 4] = [Self::FlipBit, Self::ZeroPage, Self::Cut, Self::Delete];

    /// Damages one of `files`. Fails with `NotFound` if there is none, or if its node has just removed it.
    pub(super) fn apply(self, files: &[PathBuf], rng: &SharedRng) -> io::Result<Damaged> {
        let mut candidates = files.to_vec();
        candidates.retain(|path| self == Self::Delete || content(path).is_ok_and(|bytes| !bytes.is_empty()));
        let path = rng.pick(&candidates).or_else(|| rng.pick(files)).ok_or(io::ErrorKind::NotFound)?.clone();
        let (file, mut bytes) = (File::options().write(true).open(&path)?, content(&path)?);
        let damage = if bytes.is_empty() { Self::Delete } else { self };
        let last = bytes.len().saturating_sub(1);
        let (low, high) = match rng.between(0, 3) {
            0 => (0, last.min(EDGE_BYTES)),
            1 => (last.saturating_sub(EDGE_BYTES), last),
            _ => (0, last),
        };
        let mut offset = rng.between(low as u64, high as u64) as usize;
        match damage {
            Self::FlipBit => {
                bytes[offset] ^= 1 << rng.between(0, 7);
                file.write_all_at(&bytes[offset..=offset], offset as u64)?;
            }
            Self::ZeroPage => {
                // Skips pages that are zero already.
                offset += bytes[offset..].iter().take_while(|byte| **byte == 0).count();
                offset -= offset % PAGE_BYTES;
                let page = &mut bytes[offset..=last.min(offset + PAGE_BYTES - 1)];
                page.fill(0);
                file.write_all_at(page, offset as u64)?;
            }
            Self::Cut => {
                bytes.truncate(offset);
                file.set_len(offset as u64)?;
            }
            Self::Delete => {
                fs::remove_file(&path)?;
                return Ok(Damaged { path, damage, offset: 0, content: None });
            }
        }
        Ok(Damaged { path, damage, offset, content: Some(trimmed(bytes)) })
    }
}

impl Damaged {
    /// Whether the file still has exactly its damaged content.
    pub(super) fn is_unchanged(&self) -> bool {
        self.content.is_some() && content(&self.path).ok() == self.content
    }
}

/// Reads a file without the zeros at its end.
fn content(path: &Path) -> io::Result<Vec<u8>> {
    let (file, mut bytes) = (File::open(path)?, Vec::new());
    loop {
        let start = bytes.len();
        let read = (&file).take(UNUSED_BYTES).read_to_end(&mut bytes)?;
        if bytes[start..] == vec![0; read] {
            bytes.truncate(start);
            return Ok(trimmed(bytes));
        }
    }
}

fn trimmed(mut bytes: Vec<u8>) -> Vec<u8> {
    bytes.truncate(bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1));
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_damage_changes_the_used_part_of_a_file() {
        let dir = tempfile::tempdir().unwrap();
        let files = ["used", "empty"].map(|name| dir.path().join(name));
        let intact = [[7; 9_000], [0; 9_000]].concat().repeat(2);
        for (seed, damage) in (0..80).zip(Damage::ALL[..3].iter().cycle()) {
            fs::write(&files[0], &intact).unwrap();
            fs::write(&files[1], "").unwrap();
            let damaged = damage.apply(&files, &SharedRng::new(seed)).unwrap();
            assert_ne!(content(&files[0]).unwrap(), trimmed(intact.clone()), "seed {seed}");
            assert!(damaged.is_unchanged());
            fs::write(&files[0], &intact).unwrap();
            assert!(!damaged.is_unchanged());
        }
        assert_eq!(Damage::Cut.apply(&files[1..], &SharedRng::new(0)).unwrap().damage, Damage::Delete);
        assert!(!files[1].exists());
    }
}
