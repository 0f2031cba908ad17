//! Measures the machine's raw speed for comparison: durable sequential writes in the cluster's directory, and a plain TCP stream
//! on loopback. Also describes the machine.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use tokio::time::Instant;

/// Bytes of each piece.
const PIECE: usize = 1 << 20;
/// Pieces written to disk.
const DISK_PIECES: usize = 64;
/// Pieces sent over loopback.
const LOOPBACK_PIECES: usize = 1_024;

/// Bytes per second.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Throughput(pub(crate) f64);

impl Throughput {
    pub(crate) fn of(bytes: u64, time: Duration) -> Self {
        Self(bytes as f64 / time.as_secs_f64().max(1e-9))
    }

    /// Formats the throughput in MiB/s.
    pub(crate) fn describe(self) -> String {
        format!("{:.1} MiB/s", self.0 / f64::from(1 << 20))
    }
}

/// Measures sequential 1 MiB writes, each synced before the next.
pub(crate) fn disk(folder: &Path) -> Result<Throughput> {
    let path = folder.join("disk-probe");
    let written = write_pieces(&path).context("measuring the disk");
    fs::remove_file(&path).context("removing the disk probe file")?;
    written
}

fn write_pieces(path: &Path) -> Result<Throughput> {
    let mut file = OpenOptions::new().create(true).truncate(true).write(true).open(path)?;
    let piece = vec![0x5a; PIECE];
    let began = Instant::now();
    for _ in 0..DISK_PIECES {
        file.write_all(&piece)?;
        File::sync_data(&file)?;
    }
    Ok(Throughput::of((DISK_PIECES * PIECE) as u64, began.elapsed()))
}

/// Measures the throughput of one loopback connection.
pub(crate) fn loopback() -> Result<Throughput> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let addr = listener.local_addr()?;
    let sender = std::thread::spawn(move || -> io::Result<()> {
        let mut stream = TcpStream::connect(addr)?;
        let piece = vec![0x5a; PIECE];
        (0..LOOPBACK_PIECES).try_for_each(|_| stream.write_all(&piece))
    });
    let (mut stream, _) = listener.accept()?;
    let (mut buffer, mut received) = (vec![0; PIECE], 0);
    let began = Instant::now();
    loop {
        match stream.read(&mut buffer)? {
            0 => break,
            count => received += count as u64,
        }
    }
    let took = began.elapsed();
    sender.join().map_err(|_| anyhow::anyhow!("the sender panicked"))??;
    Ok(Throughput::of(received, took))
}

/// Describes the machine in one line: cores, kernel, and the file system of `folder`.
pub(crate) fn describe(folder: &Path) -> String {
    let cores = std::thread::available_parallelism().map_or(0, usize::from);
    let kernel = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let cpu = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let cpu =
        cpu.lines().find_map(|line| line.strip_prefix("model name")?.split_once(": ")).map(|(_, name)| name);
    let mounts = fs::read_to_string("/proc/mounts").unwrap_or_default();
    format!(
        "{cores} cores ({}), Linux {}, files on {}",
        cpu.unwrap_or("unknown"),
        kernel.trim().split('-').next().unwrap_or_default(),
        disk_kind(&mounts, folder)
    )
}

/// File system of the longest mount point above `folder`.
fn disk_kind(mounts: &str, folder: &Path) -> String {
    let fields = mounts.lines().map(|line| line.split(' ').collect::<Vec<&str>>());
    let above = fields.filter(|fields| fields.len() > 2 && folder.starts_with(fields[1]));
    let nearest = above.max_by_key(|fields| fields[1].len());
    nearest.map_or_else(|| "unknown".to_owned(), |fields| fields[2].to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_is_on_the_nearest_mount_above_it() {
        let mounts = "/dev/a / ext4 rw 0 0\ntmpfs /tmp tmpfs rw 0 0\n/dev/b /tmpfiles xfs rw 0 0\n";
        assert_eq!(disk_kind(mounts, Path::new("/tmp/x")), "tmpfs");
        assert_eq!(disk_kind(mounts, Path::new("/var/x")), "ext4");
    }

    #[test]
    fn disk_and_loopback_throughput_are_positive() {
        let folder = tempfile::tempdir().unwrap();
        assert!(disk(folder.path()).unwrap().0 > 0.0);
        assert!(loopback().unwrap().0 > 0.0);
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0);
    }
}
