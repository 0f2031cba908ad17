//! A readable log of a run's actions with their times, where the analysis of a failure begins.

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

use tokio::time::Instant;

/// A trace file. Clones write to the same file.
#[derive(Clone)]
pub struct Trace {
    started: Instant,
    file: Option<Arc<Mutex<File>>>,
}

impl Default for Trace {
    /// Creates a trace that discards its lines.
    fn default() -> Self {
        Self { started: Instant::now(), file: None }
    }
}

impl Trace {
    /// Creates `file` and traces to it.
    ///
    /// # Errors
    /// If the file can't be created.
    pub fn to(file: &Path) -> std::io::Result<Self> {
        let file = Some(Arc::new(Mutex::new(File::create(file)?)));
        Ok(Self { started: Instant::now(), file })
    }

    /// Writes a line, and returns the formatted time since the run began.
    pub fn log(&self, line: &str) -> String {
        let time = format!("{:.3} s", self.started.elapsed().as_secs_f64());
        if let Some(file) = &self.file {
            let mut file = file.lock().unwrap_or_else(PoisonError::into_inner);
            // A failure to write the trace should not end the run.
            writeln!(file, "{time}  {line}").ok();
        }
        time
    }
}
