//! Describes the machine, and measures its baseline: the rate of small, individually synced writes in the benchmark's directory.

use std::fs::{self, OpenOptions};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use tokio::time::Instant;

const RECORD: [u8; 256] = [0x5a; 256];
const RECORDS: u32 = 2_000;

/// Measures how many 256-byte appends per second the disk sustains with an fdatasync after each. The file is preallocated,
/// like the Raft log.
///
/// # Errors
/// If the file cannot be written or removed.
pub(crate) fn fdatasyncs_per_s(folder: &Path) -> Result<f64> {
    let path = folder.join("fdatasync-probe");
    let measured = append_all(&path).context("cannot measure the disk's sync rate");
    fs::remove_file(&path).with_context(|| format!("cannot remove {}", path.display()))?;
    Ok(f64::from(RECORDS) / measured?.as_secs_f64())
}

fn append_all(path: &Path) -> Result<Duration> {
    use std::os::unix::fs::FileExt;
    let file = OpenOptions::new().create(true).truncate(true).write(true).open(path)?;
    file.write_all_at(&vec![0; RECORD.len() * RECORDS as usize], 0)?;
    file.sync_all()?;
    let began = Instant::now();
    for n in 0..u64::from(RECORDS) {
        file.write_all_at(&RECORD, n * RECORD.len() as u64)?;
        file.sync_data()?;
    }
    Ok(began.elapsed())
}

/// Returns a one-line description of the CPU, the kernel and the disk's sync rate.
///
/// # Errors
/// If the disk cannot be measured.
pub(crate) fn describe(folder: &Path) -> Result<String> {
    let cores = std::thread::available_parallelism().map_or(0, usize::from);
    let kernel = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let cpu = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let cpu =
        cpu.lines().find_map(|line| line.strip_prefix("model name")?.split_once(": ")).map(|(_, name)| name);
    Ok(format!(
        "{cores} cores ({}), Linux {}; the disk sustains {:.0} appends of 256 bytes per second, each with fdatasync",
        cpu.unwrap_or("unknown"),
        kernel.trim().split('-').next().unwrap_or_default(),
        fdatasyncs_per_s(folder)?,
    ))
}

/// Returns the user and system CPU time that a process has used.
///
/// # Errors
/// If the process has exited, or its entry in /proc cannot be parsed.
pub(crate) fn cpu_time(pid: u32) -> Result<Duration> {
    let path = format!("/proc/{pid}/stat");
    let stat = fs::read_to_string(&path).with_context(|| format!("cannot read {path}"))?;
    // Field 2, the name, may contain spaces, so count from its closing parenthesis. Fields 14 and 15 are utime and stime, in ticks.
    let (_, rest) = stat.rsplit_once(')').with_context(|| format!("cannot parse {path}"))?;
    let numbers = rest.split_whitespace().skip(14 - 3).take(2);
    let ticks: u64 = numbers.filter_map(|number| number.parse::<u64>().ok()).sum();
    Ok(Duration::from_secs_f64(ticks as f64 / rustix::param::clock_ticks_per_second() as f64))
}

/// Returns the CPU time that the calling thread has used.
pub(crate) fn cpu_time_of_thread() -> Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    Duration::new(time.tv_sec.unsigned_abs(), time.tv_nsec.unsigned_abs() as u32)
}

/// Returns the resident memory of a process, in bytes.
///
/// # Errors
/// If the process has exited, or its entry in /proc cannot be parsed.
pub(crate) fn resident_bytes(pid: u32) -> Result<u64> {
    let path = format!("/proc/{pid}/status");
    let status = fs::read_to_string(&path).with_context(|| format!("cannot read {path}"))?;
    let kib = status
        .lines()
        .find_map(|line| line.strip_prefix("VmRSS:"))
        .with_context(|| format!("{path} has no VmRSS line"))?;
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
    }

    #[test]
    fn sync_rate_is_positive() {
        let folder = std::env::temp_dir();
        assert!(fdatasyncs_per_s(&folder).unwrap() > 0.0);
    }
}
