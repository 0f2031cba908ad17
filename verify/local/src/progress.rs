//! A progress log: plain lines with timestamps.

use std::time::Duration;

use tokio::time::Instant;

/// Prints progress lines with the time since its start.
#[derive(Clone, Copy, Debug)]
pub struct ProgressLog {
    started: Instant,
}

impl ProgressLog {
    /// Starts the clock.
    pub fn start() -> Self {
        Self { started: Instant::now() }
    }

    /// Prints a line.
    pub fn print(&self, text: impl AsRef<str>) {
        println!("[{:6.1} s] {}", self.started.elapsed().as_secs_f64(), text.as_ref());
    }

    /// Prints a line that ends with the time since `started`, as in `caught up after 412 ms`.
    pub fn print_after(&self, started: Instant, text: impl AsRef<str>) {
        self.print(format!("{} after {}", text.as_ref(), format_duration(started.elapsed())));
    }
}

/// Formats a duration as `412 ms` or `4.6 s`.
pub fn format_duration(duration: Duration) -> String {
    if duration < Duration::from_secs(1) {
        format!("{} ms", duration.as_millis())
    } else {
        format!("{:.1} s", duration.as_secs_f64())
    }
}

/// Formats a number with thousands separators: `1,797`.
pub fn format_count(number: usize) -> String {
    let digits = number.to_string();
    let mut out = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            out.push(',');
        }
        out.push(digit);
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_grouped_by_thousands() {
        assert_eq!([0, 999, 1_000, 1_234_567].map(format_count), ["0", "999", "1,000", "1,234,567"]);
    }

    #[test]
    fn short_times_are_formatted_in_milliseconds() {
        assert_eq!(format_duration(Duration::from_millis(412)), "412 ms");
        assert_eq!(format_duration(Duration::from_millis(4_640)), "4.6 s");
    }
}
