//! The content of the simulated disk, and what a power failure leaves of it.
//!
//! The model promises no more than POSIX does. Any subset of the unsynced changes survives, and of a write any subset of its
//! sectors. A sync of a file does not cover its name, and a sync of a directory covers only its own entries.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::io;
use std::path::Path;
use std::sync::Arc;

use rustix::io::Errno;
use twox_hash::XxHash64;

use crate::disk::{Metadata, Mode};

const SECTOR_BYTES: usize = 512;

/// Which of the unsynced changes a power failure takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// All of them.
    All,
    /// None of them.
    Nothing,
    /// All but the latest one of each file and directory, as if the disk had reordered them.
    AllButLatest,
    /// Those of files, while all names survive.
    Content,
    /// Those of directories, while all content survives.
    Names,
    /// Those that a seed selects. It also tears writes.
    Random(u64),
}

impl Loss {
    /// Returns the systematic kinds, and `seeds` random ones.
    pub fn kinds(seeds: u64) -> impl Iterator<Item = Self> {
        let systematic = [Self::All, Self::Nothing, Self::AllButLatest, Self::Content, Self::Names];
        systematic.into_iter().chain((0..seeds).map(Self::Random))
    }
}

#[derive(Clone)]
enum Content {
    File(Arc<Vec<u8>>),
    Dir(BTreeMap<OsString, usize>),
}

/// An atomic change, except that a write may be torn.
#[derive(Clone)]
enum Change {
    Write(usize, Arc<[u8]>),
    SetLen(usize),
    /// Gives each name an inode, or removes it.
    Names(Vec<(OsString, Option<usize>)>),
}

impl Content {
    fn apply(&mut self, change: &Change) {
        match (self, change) {
            (Self::File(data), Change::Write(offset, bytes)) => {
                let data = Arc::make_mut(data);
                data.resize(data.len().max(offset + bytes.len()), 0);
                data[*offset..][..bytes.len()].copy_from_slice(bytes);
            }
            (Self::File(data), Change::SetLen(bytes)) => Arc::make_mut(data).resize(*bytes, 0),
            (Self::Dir(entries), Change::Names(names)) => {
                for (name, inode) in names {
                    match inode {
                        Some(inode) => entries.insert(name.clone(), *inode),
                        None => entries.remove(name),
                    };
                }
            }
            _ => unreachable!("the change was made for another kind of inode"),
        }
    }
}

#[derive(Clone)]
struct Inode {
    visible: Content,
    durable: Content,
    unsynced: Vec<Change>,
}

impl Inode {
    fn new(content: Content) -> Arc<Self> {
        Arc::new(Self { visible: content.clone(), durable: content, unsynced: Vec::new() })
    }

    fn after_power_failure(&self, loss: Loss, coin: &mut impl FnMut() -> bool) -> Arc<Self> {
        let (mut left, is_dir) = (self.durable.clone(), matches!(self.durable, Content::Dir(_)));
        for (at, change) in self.unsynced.iter().enumerate() {
            let survives = match loss {
                Loss::All => false,
                Loss::Nothing => true,
                Loss::AllButLatest => at + 1 == self.unsynced.len(),
                Loss::Content => is_dir,
                Loss::Names => !is_dir,
                Loss::Random(_) => coin(),
            };
            if survives {
                left.apply(change);
            } else if let (Change::Write(offset, bytes), Loss::Random(_)) = (change, loss)
                && coin()
            {
                let end = offset + bytes.len();
                for sector in (offset / SECTOR_BYTES..end.div_ceil(SECTOR_BYTES)).filter(|_| coin()) {
                    let (from, to) =
                        ((sector * SECTOR_BYTES).max(*offset), ((sector + 1) * SECTOR_BYTES).min(end));
                    left.apply(&Change::Write(from, bytes[from - offset..to - offset].into()));
                }
                // The new length may reach the disk without the last sectors.
                if let Content::File(data) = &left {
                    left.apply(&Change::SetLen(data.len().max(end)));
                }
            }
        }
        Self::new(left)
    }
}

/// The content of a simulated disk at one time. Cloning is cheap. Mounting it again is like a restart after a kill.
#[derive(Clone)]
pub struct Image {
    /// The first one is the root.
    inodes: Vec<Arc<Inode>>,
    changes: u64,
}

impl Default for Image {
    fn default() -> Self {
        Self { inodes: vec![Inode::new(Content::Dir(BTreeMap::new()))], changes: 0 }
    }
}

impl Image {
    /// Returns what is on the disk after a power failure.
    #[must_use]
    pub fn after_power_failure(&self, loss: Loss) -> Self {
        let (seed, mut tosses) = (if let Loss::Random(seed) = loss { seed } else { 0 }, self.changes << 32);
        let mut coin = || {
            tosses += 1;
            XxHash64::oneshot(seed, &tosses.to_le_bytes()).is_multiple_of(2)
        };
        let inodes = self.inodes.iter().map(|inode| inode.after_power_failure(loss, &mut coin)).collect();
        Self { inodes, changes: self.changes }
    }

    /// Counts the changes and syncs so far.
    pub fn changes(&self) -> u64 {
        self.changes
    }

    fn change(&mut self, inode: usize, change: Change) {
        self.changes += 1;
        let inode = Arc::make_mut(&mut self.inodes[inode]);
        inode.visible.apply(&change);
        inode.unsynced.push(change);
    }

    pub(super) fn sync(&mut self, inode: usize) {
        self.changes += u64::from(!self.inodes[inode].unsynced.is_empty());
        let Inode { durable, unsynced, .. } = Arc::make_mut(&mut self.inodes[inode]);
        unsynced.drain(..).for_each(|change| durable.apply(&change));
    }

    pub(super) fn drop_unsynced_writes(&mut self, inode: usize) {
        Arc::make_mut(&mut self.inodes[inode]).unsynced.retain(|change| !matches!(change, Change::Write(..)));
    }

    fn entries(&self, dir: usize) -> io::Result<&BTreeMap<OsString, usize>> {
        match &self.inodes[dir].visible {
            Content::Dir(entries) => Ok(entries),
            Content::File(_) => Err(Errno::NOTDIR.into()),
        }
    }

    fn data(&self, file: usize) -> io::Result<&[u8]> {
        match &self.inodes[file].visible {
            Content::File(data) => Ok(data),
            Content::Dir(_) => Err(Errno::ISDIR.into()),
        }
    }

    pub(super) fn find(&self, path: &Path) -> io::Result<usize> {
        path.iter().try_fold(0, |dir, name| Ok(*self.entries(dir)?.get(name).ok_or(Errno::NOENT)?))
    }

    /// Gives `path` an inode, or removes it.
    fn set_name(&mut self, path: &Path, inode: Option<usize>) -> io::Result<()> {
        let (parent, name) = path.parent().zip(path.file_name()).ok_or(Errno::INVAL)?;
        let dir = self.find(parent)?;
        self.entries(dir)?;
        self.change(dir, Change::Names(vec![(name.to_owned(), inode)]));
        Ok(())
    }

    fn create(&mut self, path: &Path, content: Content) -> io::Result<usize> {
        self.inodes.push(Inode::new(content));
        let inode = self.inodes.len() - 1;
        self.set_name(path, Some(inode)).map(|()| inode)
    }

    pub(super) fn open(&mut self, path: &Path, mode: Mode) -> io::Result<usize> {
        match (self.find(path), mode) {
            (Ok(file), Mode::Truncate) => self.set_len(file, 0).map(|()| file),
            (Err(_), Mode::Create | Mode::Truncate) => self.create(path, Content::File(Arc::default())),
            (found, _) => found,
        }
    }

    pub(super) fn create_dir(&mut self, path: &Path) -> io::Result<usize> {
        self.find(path).or_else(|_| {
            self.create_dir(path.parent().ok_or(Errno::INVAL)?)?;
            self.create(path, Content::Dir(BTreeMap::new()))
        })
    }

    pub(super) fn metadata(&self, inode: usize) -> Metadata {
        Metadata { bytes: self.data(inode).map_or(0, |data| data.len() as u64), inode: inode as u64 }
    }

    /// Returns each name, and whether it is a file.
    pub(super) fn list(&self, dir: &Path) -> io::Result<Vec<(OsString, bool)>> {
        let entries = self.entries(self.find(dir)?)?;
        Ok(entries.iter().map(|(name, inode)| (name.clone(), self.data(*inode).is_ok())).collect())
    }

    pub(super) fn rename(&mut self, from: &Path, to: &OsStr) -> io::Result<()> {
        let (parent, name) = from.parent().zip(from.file_name()).ok_or(Errno::INVAL)?;
        let (dir, inode) = (self.find(parent)?, self.find(from)?);
        self.change(dir, Change::Names(vec![(name.to_owned(), None), (to.to_owned(), Some(inode))]));
        Ok(())
    }

    pub(super) fn exchange(&mut self, one: &Path, other: &OsStr) -> io::Result<()> {
        let (parent, name) = one.parent().zip(one.file_name()).ok_or(Errno::INVAL)?;
        let (dir, first, second) = (self.find(parent)?, self.find(one)?, self.find(&parent.join(other))?);
        self.change(
            dir,
            Change::Names(vec![(name.to_owned(), Some(second)), (other.to_owned(), Some(first))]),
        );
        Ok(())
    }

    pub(super) fn link(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        if self.find(to).is_ok() {
            return Err(Errno::EXIST.into());
        }
        self.set_name(to, Some(self.find(from)?))
    }

    pub(super) fn remove(&mut self, path: &Path) -> io::Result<()> {
        self.find(path)?;
        for (name, _) in self.list(path).unwrap_or_default() {
            self.remove(&path.join(name))?;
        }
        self.set_name(path, None)
    }

    pub(super) fn read(&self, file: usize, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let bytes = self.data(file)?.get(offset as usize..offset as usize + buffer.len());
        match bytes {
            Some(bytes) => buffer.copy_from_slice(bytes),
            None if buffer.is_empty() => {}
            None => return Err(io::ErrorKind::UnexpectedEof.into()),
        }
        Ok(())
    }

    pub(super) fn write(&mut self, file: usize, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.data(file)?;
        self.change(file, Change::Write(offset as usize, bytes.into()));
        Ok(())
    }

    pub(super) fn set_len(&mut self, file: usize, bytes: u64) -> io::Result<()> {
        self.data(file)?;
        self.change(file, Change::SetLen(bytes as usize));
        Ok(())
    }
}
