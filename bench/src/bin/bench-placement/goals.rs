//! The cells of the simulations' tables, and the count of missed targets.

use ruvector_cluster_bench::figures::Spread;

use crate::simulation::Tally;

/// Formats the median of the seeds' figures, and the worst in parentheses.
pub(crate) fn spread(figures: &[f64]) -> String {
    let spread = Spread::of(figures.to_vec());
    if spread.count == 0 { "-".to_owned() } else { format!("{:.2} ({:.2})", spread.p50, spread.max) }
}

#[derive(Default)]
pub(crate) struct Goals {
    pub(crate) missed: usize,
}

impl Goals {
    /// Checks the figure of each seed against `limit`. Returns a cell with the target and the result.
    pub(crate) fn at_most(&mut self, limit: f64, figures: &[f64]) -> String {
        let misses = figures.iter().filter(|figure| figure.is_nan() || **figure > limit).count();
        self.missed += usize::from(misses > 0);
        match (figures.len(), misses) {
            (0, _) => format!("{limit}: not checked"),
            (_, 0) => format!("{limit}: met"),
            (seeds, _) => format!("{limit}: **missed** in {misses} of {seeds}"),
        }
    }

    /// Counts a cluster that kept moving as a miss, since its figures are not final.
    pub(crate) fn require_settled(&mut self, what: &str, seed: u64, tally: Tally) {
        if tally.is_unsettled {
            println!("{what} with seed {seed} did not settle, and made {} moves", tally.moves);
            self.missed += 1;
        }
    }
}
