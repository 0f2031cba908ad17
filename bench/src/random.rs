//! The distribution of skewed sizes and request rates.

use std::f64::consts::TAU;

use rand::RngExt;

/// Draws from the log-normal distribution with a median of 1, by the Box-Muller transform. `sigma` is the standard
/// deviation of the logarithm.
pub fn log_normal(rng: &mut impl RngExt, sigma: f64) -> f64 {
    let radius = (-2.0 * (1.0 - rng.random::<f64>()).ln()).sqrt();
    let normal = radius * (TAU * rng.random::<f64>()).cos();
    (sigma * normal).exp()
}
