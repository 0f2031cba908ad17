//! The ways in which a node can be slow, although it misses no heartbeat and fails no request.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Context, Result};
use rustix::process::{Pid, Signal, kill_process};

use crate::links::{Link, Links};
use crate::stalls::{Stall, Stalls};

/// A starved process is stopped for this long, and then runs for [`RUNS`]. The failure detector suspects it only after 1 s.
const STOPPED: Duration = Duration::from_millis(300);
const RUNS: Duration = Duration::from_millis(30);
/// The longest delay of a jittery link, in each direction.
const JITTER: Duration = Duration::from_millis(200);

/// Why a node is slow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Slowness {
    /// It runs for 30 ms in every 330, as beside a noisy neighbour.
    Cpu,
    /// Its links to its peers delay data by 0 to 200 ms in each direction.
    Link,
    /// Each sync takes 400 ms.
    Disk,
}

impl Slowness {
    /// All causes.
    pub const ALL: [Self; 3] = [Self::Cpu, Self::Link, Self::Disk];
}

/// A node that can be slowed down.
#[derive(Clone, Copy)]
pub struct Target<'a> {
    /// Its name in `stalls`.
    pub name: &'a str,
    /// Its index in `links`.
    pub index: usize,
    /// Its process, which must not be reaped while it is starved, since another could get its id.
    pub pid: u32,
    /// The links, if they have proxies.
    pub links: Option<&'a Links>,
    /// The disks, if they can stall.
    pub stalls: Option<&'a Stalls>,
}

impl Target<'_> {
    /// Slows the node down. Dropping the result ends a starvation. [`Links::heal`] and [`Stalls::end`] end the other causes.
    ///
    /// # Errors
    /// If the node lacks the proxy or the library that `slowness` needs.
    pub fn slow_down(self, slowness: Slowness) -> Result<Option<Starvation>> {
        match slowness {
            Slowness::Cpu => return Starvation::begin(self.pid).map(Some),
            Slowness::Link => {
                self.links.context("the nodes have no proxies")?.set_all_of(self.index, Link::Jitter(JITTER));
            }
            Slowness::Disk => {
                self.stalls.context("the disks can't stall")?.begin(self.name, Stall::LaggingSyncs)?
            }
        }
        Ok(None)
    }
}

/// Stops and resumes a process until this is dropped. It has its own thread, so that a busy runtime can't prolong a stop.
pub struct Starvation {
    end: mpsc::Sender<()>,
    thread: Option<JoinHandle<()>>,
}

impl Starvation {
    fn begin(pid: u32) -> Result<Self> {
        let pid = Pid::from_raw(pid.try_into()?).context("0 is no process id")?;
        let (end, ended) = mpsc::channel();
        let thread = thread::spawn(move || {
            for (signal, duration) in [(Signal::STOP, STOPPED), (Signal::CONT, RUNS)].into_iter().cycle() {
                if kill_process(pid, signal).is_err()
                    || ended.recv_timeout(duration) != Err(RecvTimeoutError::Timeout)
                {
                    break;
                }
            }
            // This fails only if the process is gone.
            kill_process(pid, Signal::CONT).ok();
        });
        Ok(Self { end, thread: Some(thread) })
    }
}

impl Drop for Starvation {
    fn drop(&mut self) {
        // The thread has already ended if the process is gone.
        self.end.send(()).ok();
        self.thread.take().map(JoinHandle::join);
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use ruvector_cluster_local::process::Process;
    use ruvector_cluster_witness::poll::until_ok;

    use super::*;

    #[tokio::test]
    async fn starved_process_is_stopped_and_runs_again_afterwards() {
        let mut command = Command::new("sleep");
        command.arg("600");
        let process = Process::start_without_log(command).unwrap();
        let until_state = async |state: &str| {
            let has_state = async || {
                let stat = std::fs::read_to_string(format!("/proc/{}/stat", process.id())).unwrap();
                if stat.contains(&format!(") {state} ")) { Ok(()) } else { Err(stat) }
            };
            until_ok(Duration::from_secs(60), Duration::from_millis(5), has_state).await.unwrap();
        };
        let starvation = Starvation::begin(process.id()).unwrap();
        until_state("T").await;
        drop(starvation);
        until_state("S").await;
    }
}
