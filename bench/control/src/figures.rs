//! Medians, percentiles, and Markdown tables for the docs.

use std::time::Duration;

/// Returns the median. For an even count, this is the lower of the two middle values.
///
/// # Panics
/// If `figures` is empty.
pub(crate) fn median(figures: &[f64]) -> f64 {
    let mut sorted = figures.to_vec();
    sorted.sort_by(f64::total_cmp);
    sorted[(sorted.len() - 1) / 2]
}

/// Returns the `percent`-th percentile by nearest rank.
///
/// # Panics
/// If `figures` is empty.
pub(crate) fn percentile(figures: &[Duration], percent: usize) -> Duration {
    let mut sorted = figures.to_vec();
    sorted.sort_unstable();
    sorted[(sorted.len() * percent).div_ceil(100).max(1) - 1]
}

/// Formats a duration as milliseconds with two decimals.
pub(crate) fn ms(time: Duration) -> String {
    format!("{:.2} ms", time.as_secs_f64() * 1e3)
}

/// Rounds to an integer and formats it with thousands separators.
pub(crate) fn rounded(number: f64) -> String {
    ruvector_cluster_local::progress::format_count(number.round().max(0.0) as usize)
}

/// Prints a table in Markdown.
pub(crate) fn table(title: &str, head: &[&str], rows: &[Vec<String>]) {
    println!("\n{title}\n");
    println!("| {} |", head.join(" | "));
    println!("|{}", "---|".repeat(head.len()));
    for row in rows {
        println!("| {} |", row.join(" | "));
    }
}

/// Prints the ratio of two figures.
pub(crate) fn print_ratio(what: &str, ratio: f64) {
    println!("{what}: {ratio:.2}");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn median_of_an_even_count_is_the_lower_middle_value() {
        assert_eq!(median(&[3.0, 1.0, 2.0]), 2.0);
        assert_eq!(median(&[4.0, 1.0, 2.0, 3.0]), 2.0);
    }

    #[test]
    fn percentiles_are_by_nearest_rank() {
        let times: Vec<Duration> = (1..=200).map(Duration::from_millis).collect();
        assert_eq!([50, 99, 100].map(|p| percentile(&times, p).as_millis()), [100, 198, 200]);
        assert_eq!(percentile(&times[..1], 99).as_millis(), 1);
    }
}
