//! Describes the machine, measures its raw speed as a baseline, and reads the CPU time and memory of processes.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use tokio::time::Instant;

use crate::figures::mib;

/// One append of the sync rate's measurement.
const RECORD: [u8; 256] = [0x5a; 256];
const RECORDS: u32 = 2_000;
/// Bytes of each piece.
const PIECE: usize = 1 << 20;
/// Pieces written to disk.
const DISK_PIECES: usize = 64;
/// Pieces sent over loopback.
const LOOPBACK_PIECES: usize = 1_024;

/// Bytes per second.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Throughput(pub f64);

impl Throughput {
    /// Returns the throughput of moving `bytes` in `time`.
    pub fn of(bytes: u64, time: Duration) -> Self {
        Self(bytes as f64 / time.as_secs_f64().max(1e-9))
    }

    /// Formats the throughput in MiB/s.
    pub fn describe(self) -> String {
        format!("{}/s", mib(self.0))
    }
}

/// Measures how many 256-byte appends per second the disk sustains with an fdatasync after each. The file is preallocated,
/// like the Raft log.
///
/// # Errors
/// If the file cannot be written or removed.
pub fn fdatasyncs_per_s(folder: &Path) -> Result<f64> {
    probe_disk(folder, |file| {
        file.write_all_at(&vec![0; RECORD.len() * RECORDS as usize], 0)?;
        file.sync_all()?;
        let began = Instant::now();
        for n in 0..u64::from(RECORDS) {
            file.write_all_at(&RECORD, n * RECORD.len() as u64)?;
            file.sync_data()?;
        }
        Ok(f64::from(RECORDS) / began.elapsed().as_secs_f64())
    })
}

/// Measures sequential 1 MiB writes, each synced before the next.
///
/// # Errors
/// If the file cannot be written or removed.
pub fn disk(folder: &Path) -> Result<Throughput> {
    probe_disk(folder, |file| {
        let piece = vec![0x5a; PIECE];
        let began = Instant::now();
        for _ in 0..DISK_PIECES {
            file.write_all(&piece)?;
            file.sync_data()?;
        }
        Ok(Throughput::of((DISK_PIECES * PIECE) as u64, began.elapsed()))
    })
}

/// Runs `measure` on a new file in `folder`, and removes the file even if that fails.
fn probe_disk<T>(folder: &Path, measure: impl FnOnce(&mut File) -> io::Result<T>) -> Result<T> {
    let path = folder.join("disk-probe");
    let mut file = File::create(&path).with_context(|| format!("cannot create {}", path.display()))?;
    let measured = measure(&mut file).context("cannot measure the disk");
    fs::remove_file(&path).with_context(|| format!("cannot remove {}", path.display()))?;
    measured
}

/// Measures the throughput of one loopback connection.
///
/// # Errors
/// If the connection fails.
pub fn loopback() -> Result<Throughput> {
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
pub fn describe(folder: &Path) -> String {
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

/// Returns the user and system CPU time that a process has used.
///
/// # Errors
/// If the process has exited, or its entry in /proc cannot be parsed.
pub fn cpu_time(pid: u32) -> Result<Duration> {
    let path = format!("/proc/{pid}/stat");
    let stat = fs::read_to_string(&path).with_context(|| format!("cannot read {path}"))?;
    // Field 2, the name, may contain spaces, so count from its closing parenthesis. Fields 14 and 15 are utime and stime, in ticks.
    let (_, rest) = stat.rsplit_once(')').with_context(|| format!("cannot parse {path}"))?;
    let numbers = rest.split_whitespace().skip(14 - 3).take(2);
    let ticks: u64 = numbers.filter_map(|number| number.parse::<u64>().ok()).sum();
    Ok(Duration::from_secs_f64(ticks as f64 / rustix::param::clock_ticks_per_second() as f64))
}

/// Returns the CPU time that the calling thread has used.
pub fn cpu_time_of_thread() -> Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    Duration::new(time.tv_sec.unsigned_abs(), time.tv_nsec.unsigned_abs() as u32)
}

/// Returns the resident memory of a process, in bytes.
///
/// # Errors
/// If the process has exited, or its entry in /proc cannot be parsed.
pub fn resident_bytes(pid: u32) -> Result<u64> {
    memory_status(pid, "VmRSS:")
}

/// Returns the highest resident memory that a process has had, in bytes.
///
/// # Errors
/// If the process has exited, or its entry in /proc cannot be parsed.
pub fn peak_resident_bytes(pid: u32) -> Result<u64> {
    memory_status(pid, "VmHWM:")
}

fn memory_status(pid: u32, field: &str) -> Result<u64> {
    let path = format!("/proc/{pid}/status");
    let status = fs::read_to_string(&path).with_context(|| format!("cannot read {path}"))?;
    let kib = status.lines().find_map(|line| line.strip_prefix(field));
    let kib = kib.with_context(|| format!("{path} has no line {field}"))?;
    Ok(kib.trim().trim_end_matches(" kB").parse::<u64>()? << 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_own_cpu_time_and_memory() {
        let began = Instant::now();
        while cpu_time_of_thread() < Duration::from_millis(60) {
            assert!(began.elapsed() < Duration::from_secs(60), "the thread's CPU time does not advance");
        }
        let pid = std::process::id();
        assert!(cpu_time(pid).unwrap() >= Duration::from_millis(10));
        assert!(resident_bytes(pid).unwrap() > 1 << 20);
        assert!(peak_resident_bytes(pid).unwrap() > 1 << 20);
    }

    #[test]
    fn sync_rate_is_positive() {
        let folder = tempfile::tempdir().unwrap();
        assert!(fdatasyncs_per_s(folder.path()).unwrap() > 0.0);
    }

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
