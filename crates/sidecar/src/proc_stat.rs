//! Reads the status of processes from `/proc/PID/stat` (proc_pid_stat(5)).

use std::fs;

pub(crate) struct Stat {
    pub(crate) is_zombie: bool,
    pub(crate) parent: u64,
    pub(crate) group: u64,
    pub(crate) session: u64,
    pub(crate) start_ticks: u64,
    pub(crate) resident_pages: u64,
}

impl Stat {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        // The process's name is the second field, and may have any characters.
        let (_, fields) = text.rsplit_once(") ")?;
        let field = |number: usize| fields.split_whitespace().nth(number - 3)?.parse::<u64>().ok();
        Some(Self {
            is_zombie: fields.starts_with('Z'),
            parent: field(4)?,
            group: field(5)?,
            session: field(6)?,
            start_ticks: field(22)?,
            resident_pages: field(24)?,
        })
    }

    pub(crate) fn text_of(pid: u64) -> Option<String> {
        Some(String::from_utf8_lossy(&fs::read(format!("/proc/{pid}/stat")).ok()?).into_owned())
    }

    pub(crate) fn of(pid: u64) -> Option<Self> {
        Self::parse(&Self::text_of(pid)?)
    }

    /// Returns all visible processes, or `None` without `/proc`.
    pub(crate) fn all() -> Option<Vec<Self>> {
        let entries = fs::read_dir("/proc").ok()?.flatten();
        Some(entries.filter_map(|entry| Self::of(entry.file_name().to_str()?.parse().ok()?)).collect())
    }
}
