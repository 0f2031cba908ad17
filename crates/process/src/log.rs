//! Writes the log to stderr without blocking the caller.
//!
//! A dedicated thread writes the lines from a bounded queue. A line is dropped and counted if the queue is full, or if stderr is
//! a closed pipe. After the next successful write, the thread logs how many lines were dropped. Only [`Log::drain`] blocks, for
//! at most a second. Tokens and the passwords of URLs are hidden in every line.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::borrow::Cow;
use std::cell::Cell;
use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, ErrorKind, Write};
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::thread;
use std::time::Duration;

use ruvector_cluster_security::redact;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::MakeWriter;

/// The queue's capacity in bytes, which holds about ten thousand lines.
const MAX_QUEUED_BYTES: usize = 2 << 20;
/// The number of lines retained for [`last_lines`], and the maximum bytes of each.
const RETAINED_LINES: usize = 500;
const RETAINED_LINE_BYTES: usize = 2_000;
/// How long a drain waits for the log's reader.
const MAX_DRAIN: Duration = Duration::from_secs(1);
/// The retry interval for a pipe that another process has made non-blocking.
const WRITE_PAUSE: Duration = Duration::from_millis(10);

/// The log format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// Human-readable text.
    Text,
    /// One JSON object per line.
    Json,
}

/// A handle that queues lines for the writer thread. Clones share the queue.
#[derive(Clone, Debug)]
pub struct Log {
    queue: Sender<Message>,
    counts: Arc<Counts>,
}

#[derive(Debug)]
enum Message {
    Line(Vec<u8>),
    /// Acknowledged once all earlier lines are written or dropped.
    Drain(Sender<()>),
}

#[derive(Debug, Default)]
struct Counts {
    queued_bytes: AtomicUsize,
    dropped: AtomicU64,
    last_lines: Mutex<VecDeque<String>>,
}

/// The counters of the stderr log.
static STDERR: OnceLock<Arc<Counts>> = OnceLock::new();

thread_local! {
    /// Whether this is the writer thread, whose own lines bypass the queue limit.
    static IS_WRITER_THREAD: Cell<bool> = const { Cell::new(false) };
}

/// Returns how many lines this process's stderr log has dropped.
pub fn dropped_lines() -> u64 {
    STDERR.get().map_or(0, |counts| counts.dropped.load(Ordering::Relaxed))
}

/// Returns the last lines of this process's stderr log.
pub fn last_lines() -> Vec<String> {
    let lines =
        STDERR.get().map(|counts| counts.last_lines.lock().unwrap_or_else(PoisonError::into_inner).clone());
    lines.unwrap_or_default().into()
}

impl Counts {
    fn keep(&self, line: &[u8]) {
        let line =
            String::from_utf8_lossy(&line[..line.len().min(RETAINED_LINE_BYTES)]).trim_end().to_owned();
        let mut lines = self.last_lines.lock().unwrap_or_else(PoisonError::into_inner);
        if lines.len() == RETAINED_LINES {
            lines.pop_front();
        }
        lines.push_back(line);
    }
}

impl Log {
    /// Creates a log on stderr, and installs a panic hook that writes to it.
    ///
    /// # Errors
    /// If the writer thread or its file descriptor can't be created.
    pub fn on_stderr() -> io::Result<Self> {
        // Duplicate the descriptor, because a blocked write would hold the lock of `std::io::Stderr`.
        let stderr = File::from(io::stderr().as_fd().try_clone_to_owned()?);
        let log = Self::to(stderr)?;
        // A process normally has one stderr log. The counters of a second one are not exposed.
        STDERR.set(Arc::clone(&log.counts)).ok();
        log.write_panics();
        Ok(log)
    }

    fn to(writer: impl Write + Send + 'static) -> io::Result<Self> {
        let (queue, messages) = mpsc::channel();
        let counts = Arc::new(Counts::default());
        let shared = Arc::clone(&counts);
        thread::Builder::new().name("log".to_owned()).spawn(move || write_all(writer, &messages, &shared))?;
        Ok(Self { queue, counts })
    }

    /// Installs this log as the global `tracing` subscriber, with `filter`.
    ///
    /// # Panics
    /// If the process already has a global subscriber.
    pub fn install(&self, filter: EnvFilter, format: Format) {
        // Otherwise `tracing` would print its own errors about failed writes directly to stderr.
        let builder = tracing_subscriber::fmt().with_env_filter(filter).log_internal_errors(false);
        let builder = builder.with_writer(self.clone());
        match format {
            Format::Text => builder.with_ansi(false).init(),
            Format::Json => builder.json().init(),
        }
    }

    /// Writes one line without formatting.
    pub fn line(&self, text: &str) {
        self.push(format!("{text}\n").into_bytes());
    }

    /// Waits until all lines are written, for a second at most.
    pub fn drain(&self) {
        let (done, drained) = mpsc::channel();
        if self.queue.send(Message::Drain(done)).is_ok() {
            // A timeout means that the reader has stalled.
            drained.recv_timeout(MAX_DRAIN).ok();
        }
    }

    fn push(&self, mut line: Vec<u8>) {
        if let Ok(Cow::Owned(shown)) = str::from_utf8(&line).map(redact) {
            line = shown.into_bytes();
        }
        let bytes = line.len();
        let queued = self.counts.queued_bytes.fetch_add(bytes, Ordering::Relaxed);
        let has_capacity = queued == 0 || queued + bytes <= MAX_QUEUED_BYTES || IS_WRITER_THREAD.get();
        if !has_capacity || self.queue.send(Message::Line(line)).is_err() {
            self.counts.queued_bytes.fetch_sub(bytes, Ordering::Relaxed);
            self.counts.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Sends panics to this log. The default hook writes directly to stderr, and could block.
    fn write_panics(&self) {
        let log = self.clone();
        std::panic::set_hook(Box::new(move |panic| {
            let backtrace = Backtrace::capture();
            let thread = thread::current();
            let mut text = format!("thread '{}' {panic}", thread.name().unwrap_or("unnamed"));
            if backtrace.status() == BacktraceStatus::Captured {
                text = format!("{text}\n{backtrace}");
            }
            log.line(&text);
            // The process may end with this panic.
            log.drain();
        }));
    }
}

/// The formatter writes each line in one piece.
impl Write for Log {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.push(line.to_vec());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl MakeWriter<'_> for Log {
    type Writer = Self;

    fn make_writer(&self) -> Self {
        self.clone()
    }
}

fn write_all(mut writer: impl Write, messages: &Receiver<Message>, counts: &Counts) {
    IS_WRITER_THREAD.set(true);
    let mut reported = 0;
    for message in messages {
        let line = match message {
            Message::Line(line) => line,
            Message::Drain(done) => {
                // The drain may have timed out.
                done.send(()).ok();
                continue;
            }
        };
        counts.keep(&line);
        let written = write_line(&mut writer, &line);
        counts.queued_bytes.fetch_sub(line.len(), Ordering::Relaxed);
        if written.is_err() {
            counts.dropped.fetch_add(1, Ordering::Relaxed);
            continue;
        }
        let dropped = counts.dropped.load(Ordering::Relaxed);
        if dropped > reported {
            reported = dropped;
            tracing::warn!(
                dropped,
                "dropped log lines because stderr is blocked or closed; `dropped` is the total since startup"
            );
        }
    }
}

fn write_line(writer: &mut impl Write, mut line: &[u8]) -> io::Result<()> {
    while !line.is_empty() {
        match writer.write(line) {
            Ok(0) => return Err(ErrorKind::WriteZero.into()),
            Ok(written) => line = &line[written..],
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) if error.kind() == ErrorKind::WouldBlock => thread::sleep(WRITE_PAUSE),
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, PipeReader};

    use tracing::subscriber::with_default;

    use super::*;

    fn piped() -> (Log, PipeReader) {
        let (reader, writer) = io::pipe().unwrap();
        (Log::to(writer).unwrap(), reader)
    }

    fn dropped(log: &Log) -> u64 {
        log.counts.dropped.load(Ordering::Relaxed)
    }

    #[test]
    fn lines_keep_order_and_drain_waits_for_them() {
        let (log, reader) = piped();
        (0..100).for_each(|n| log.line(&n.to_string()));
        log.drain();
        drop(log);
        let lines: Vec<String> = BufReader::new(reader).lines().map(Result::unwrap).collect();
        assert_eq!(lines, (0..100).map(|n| n.to_string()).collect::<Vec<_>>());
    }

    #[test]
    fn stalled_reader_never_blocks_and_drops_are_counted() {
        let (log, reader) = piped();
        let line = "x".repeat(1_023);
        // A pipe holds 64 KiB, and the queue 2 MiB.
        (0..3_000).for_each(|_| log.line(&line));
        let lost = dropped(&log);
        assert!((800..1_000).contains(&lost), "{lost}");
        log.drain();
        let queue = Arc::clone(&log.counts);
        drop(log);
        let read = BufReader::new(reader).lines().count() as u64;
        assert_eq!(read + lost, 3_000);
        assert_eq!(queue.queued_bytes.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn closed_reader_only_drops_lines() {
        let (log, reader) = piped();
        drop(reader);
        let subscriber = tracing_subscriber::fmt().log_internal_errors(false).with_writer(log.clone());
        with_default(subscriber.finish(), || (0..5).for_each(|n| tracing::info!(n)));
        log.drain();
        assert_eq!(dropped(&log), 5);
    }
}
