//! Medians, percentiles, and Markdown tables for the docs.

use std::time::Duration;

/// The count, median, 99th percentile and maximum of some values. Percentiles are by nearest rank.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Spread {
    /// The number of values.
    pub count: usize,
    /// The median.
    pub p50: f64,
    /// The 99th percentile.
    pub p99: f64,
    /// The largest value.
    pub max: f64,
}

impl Spread {
    /// Summarizes `values`. All fields are 0 if there are none.
    pub fn of(mut values: Vec<f64>) -> Self {
        values.sort_by(f64::total_cmp);
        let Some(max) = values.last().copied() else { return Self::default() };
        Self { count: values.len(), p50: nearest_rank(&values, 50), p99: nearest_rank(&values, 99), max }
    }
}

/// Returns the median. For an even count, this is the lower of the two middle values.
///
/// # Panics
/// If `figures` is empty.
pub fn median(figures: &[f64]) -> f64 {
    assert!(!figures.is_empty(), "there is no median of no figures");
    Spread::of(figures.to_vec()).p50
}

/// Returns the median of one figure of each round.
///
/// # Panics
/// If `rounds` is empty.
pub fn median_of<T>(rounds: &[T], figure: impl Fn(&T) -> f64) -> f64 {
    median(&rounds.iter().map(figure).collect::<Vec<f64>>())
}

/// Formats the ratio of two systems' medians, with the range of the rounds' own ratios, as in `1.20 (1.10 to 1.35)`.
///
/// # Panics
/// If either has no rounds.
pub fn ratio_of<T>(ours: &[T], theirs: &[T], figure: impl Fn(&T) -> f64) -> String {
    let mut ratios: Vec<f64> = ours.iter().zip(theirs).map(|(a, b)| figure(a) / figure(b)).collect();
    ratios.sort_by(f64::total_cmp);
    let ratio = median_of(ours, &figure) / median_of(theirs, &figure);
    format!("{ratio:.2} ({:.2} to {:.2})", ratios[0], ratios[ratios.len() - 1])
}

/// Returns the `percent`-th percentile by nearest rank.
///
/// # Panics
/// If `figures` is empty.
pub fn percentile(figures: &[Duration], percent: usize) -> Duration {
    let mut sorted = figures.to_vec();
    sorted.sort_unstable();
    nearest_rank(&sorted, percent)
}

fn nearest_rank<T: Copy>(sorted: &[T], percent: usize) -> T {
    sorted[(sorted.len() * percent).div_ceil(100).max(1) - 1]
}

/// Formats a number of bytes as MiB with one decimal.
pub fn mib(bytes: f64) -> String {
    format!("{:.1} MiB", bytes / f64::from(1 << 20))
}

/// Formats a duration as milliseconds with two decimals.
pub fn ms(time: Duration) -> String {
    format!("{:.2} ms", time.as_secs_f64() * 1e3)
}

/// Rounds to an integer and formats it with thousands separators.
pub fn rounded(number: f64) -> String {
    ruvector_cluster_local::progress::format_count(number.round().max(0.0) as usize)
}

/// Prints a table in Markdown.
pub fn table(title: &str, head: &[&str], rows: &[Vec<String>]) {
    println!("\n{title}\n");
    println!("| {} |", head.join(" | "));
    println!("|{}", "---|".repeat(head.len()));
    for row in rows {
        println!("| {} |", row.join(" | "));
    }
}

/// Prints the ratio of two figures.
pub fn print_ratio(what: &str, ratio: f64) {
    println!("{what}: {ratio:.2}");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_values_that_were_measured() {
        let spread = Spread::of((1..=200).map(f64::from).collect());
        assert_eq!(spread, Spread { count: 200, p50: 100.0, p99: 198.0, max: 200.0 });
        assert_eq!(Spread::of(vec![3.0]), Spread { count: 1, p50: 3.0, p99: 3.0, max: 3.0 });
        assert_eq!(Spread::of(Vec::new()).count, 0);
    }

    #[test]
    fn median_of_an_even_count_is_the_lower_middle_value() {
        assert_eq!(median(&[3.0, 1.0, 2.0]), 2.0);
        assert_eq!(median(&[4.0, 1.0, 2.0, 3.0]), 2.0);
    }

    #[test]
    fn range_of_a_ratio_pairs_the_same_rounds() {
        assert_eq!(ratio_of(&[2.0, 9.0, 4.0], &[1.0, 3.0, 4.0], |figure| *figure), "1.33 (1.00 to 3.00)");
    }

    #[test]
    fn percentiles_are_by_nearest_rank() {
        let times: Vec<Duration> = (1..=200).map(Duration::from_millis).collect();
        assert_eq!([50, 99, 100].map(|p| percentile(&times, p).as_millis()), [100, 198, 200]);
        assert_eq!(percentile(&times[..1], 99).as_millis(), 1);
    }
}
