//! Runs the checker over one scenario, and returns the result.

use std::time::Duration;

use stateright::{Checker, HasDiscoveries, Model};

use crate::checker::{LIVENESS, Space};
use crate::scenario::Scenario;

/// The limits of an exploration.
#[derive(Clone, Copy, Debug)]
pub struct Extent {
    /// Maximum number of states to generate. `None` means unlimited.
    pub states: Option<usize>,
    /// Maximum number of steps from the initial state. `None` means unlimited.
    pub depth: Option<usize>,
    /// Number of threads.
    pub threads: usize,
}

/// The result of an exploration.
#[derive(Clone, Debug)]
pub struct Explored {
    /// Number of generated states, including duplicates.
    pub generated: usize,
    /// Number of distinct states.
    pub unique: usize,
    /// The greatest depth that was reached.
    pub depth: usize,
    /// Whether all states within the scenario's bounds were visited.
    pub is_exhausted: bool,
    /// The violated property and a counterexample trace.
    pub violation: Option<(String, String)>,
}

/// Explores a scenario, breadth first.
///
/// # Errors
/// If the scenario's initial state can't be reached.
pub fn explore(scenario: &Scenario, extent: Extent) -> Result<Explored, String> {
    let space = Space::new(scenario).ok_or_else(|| format!("{} can't begin", scenario.name))?;
    let mut builder = space.checker().threads(extent.threads).finish_when(HasDiscoveries::AnyFailures);
    if let Some(states) = extent.states {
        builder = builder.target_state_count(states);
    }
    if let Some(depth) = extent.depth {
        builder = builder.target_max_depth(depth);
    }
    let checker = builder.spawn_bfs().join();
    let generated = checker.state_count();
    let is_cut = extent.states.is_some_and(|states| generated >= states)
        || extent.depth.is_some_and(|depth| checker.max_depth() >= depth);
    // If both were found, report the safety violation rather than the liveness violation.
    let shortest = checker.discoveries().into_iter().map(|(property, path)| (property, path.into_vec()));
    let shortest =
        shortest.min_by_key(|(property, path)| (LIVENESS.contains(property), path.len(), *property));
    let violation = shortest.map(|(property, path)| {
        let mut text = String::new();
        for (state, action) in path {
            text.push_str(&state.describe());
            if let Some(action) = action {
                text.push_str(&format!("  {}\n", state.describe_action(action)));
            }
        }
        (property.to_owned(), text)
    });
    Ok(Explored {
        generated,
        unique: checker.unique_state_count(),
        depth: checker.max_depth(),
        is_exhausted: !is_cut && violation.is_none(),
        violation,
    })
}

/// Formats a duration as seconds with one decimal place.
#[must_use]
pub fn seconds(time: Duration) -> String {
    format!("{}.{}", time.as_secs(), time.subsec_millis() / 100)
}
