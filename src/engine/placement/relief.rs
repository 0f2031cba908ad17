//! Relieves the nodes that use more than their share of memory, disk or load, by lowering the objective (`objective.rs`).
//!
//! The search is greedy. It takes the node with the highest part of the sum, and makes the best change of the first kind that has
//! one: a handover, an exchange of two handovers, a move, or an exchange of two moves. A change must gain more than it costs
//! (`relief/rating.rs`). So balancing ends, and no change undoes an earlier one.
//!
//! A large primary's replicas may all be on busy nodes. If no change helps, the search therefore tries a *detour*: a handover that
//! overloads its target, together with the best change for that target.
//!
//! A plan changes each shard at most once, and has at most [`MAX_STEPS`] such steps. The next plan continues the work.
//!
//! Caveats: the search may miss the optimum, and in a large cluster it tries only a sample of the copies and targets. A node stays
//! above its share if one of its shards alone is.

mod rating;

use std::cmp::Reverse;

use super::change::ChangeKind;
use super::count_limits::CountLimits;
use super::goal::Goal;
use super::layout::Layout;
use super::objective::{NoiseMargin, Objective, Resource, counts, ratio_of};
use super::problem::{NodeIndex, ShardUse, Why};
pub(crate) use rating::LEAST_GAIN;
use rating::{Candidate, Choice, HAND_OVERS_PER_TRANSFER, Rated};

/// The most steps for resources in a plan. That fills the default `max_migrations` four times, so a plan has steps for the free
/// slots even if many of its nodes are busy.
pub(crate) const MAX_STEPS: usize = 64;

/// The most copies of a node that are candidates, and the most targets for them. A node then costs at most 48 * 12 * 48 = 27,648
/// ratings of exchanges. A cluster of 12 nodes with 48 copies each is still searched completely.
pub(crate) const MAX_COPIES: usize = 48;
pub(crate) const MAX_TARGETS: usize = 12;

/// A third of those copies are the node's largest, which relieve it most. The others are of all sizes, to fit what remains.
const LARGEST_COPIES: usize = MAX_COPIES / 3;

/// The most nodes that are examined without finding a change. Failures then cost a plan no more than its steps do.
const MAX_CLOSED: usize = MAX_STEPS;

/// The most handovers that are tried as the start of a detour: one for each target of a node, and four for each step of a plan.
/// Each costs as much as examining a node.
const DETOURS_PER_NODE: usize = MAX_TARGETS;
const MAX_DETOURS: usize = 4 * MAX_STEPS;

/// Caps `hot_factor`, in thousandths, so that its product with the total load fits an `i128`. No shard has more than the mean load
/// times the number of shards, so the cap of about 10^9 times the mean changes no decision.
const MAX_HOT_FACTOR: u64 = 1 << 40;

/// What a search may change, and why.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Search<'s> {
    /// The resources that changes are for.
    pub(crate) resources: &'s [Resource],
    /// Only nodes whose pressure is above this many thousandths are relieved.
    pub(crate) above: u64,
    pub(crate) noise: NoiseMargin,
    /// False if it makes only handovers.
    pub(crate) may_transfer: bool,
    /// Whether it also tries the shards that only a later plan may change.
    pub(crate) looks_ahead: bool,
}

/// The shards of a node that may be changed.
#[derive(Clone, Default)]
struct Held {
    shards: Vec<usize>,
    /// Whether the largest come first. Most nodes are never looked at, so they are sorted on demand.
    is_sorted: bool,
}

pub(crate) struct Relief<'l, 'a> {
    layout: &'l mut Layout<'a>,
    goal: &'l Goal<'l>,
    limits: CountLimits,
    /// By node.
    held: Vec<Held>,
    /// The load from which a shard is hot.
    hot_from: i128,
    /// Whether the nodes store enough for resources to come first.
    are_transfers_costly: bool,
    detours_left: usize,
}

impl<'l, 'a> Relief<'l, 'a> {
    /// Returns `None` if no node is above `search.above`.
    pub(crate) fn of(layout: &'l mut Layout<'a>, goal: &'l Goal<'l>, search: Search<'_>) -> Option<Self> {
        let problem = layout.problem;
        let objective = layout.objective.as_ref()?;
        objective.nodes().find(|node| search.is_above(objective, *node))?;
        let mut held = vec![Held::default(); problem.nodes.len()];
        let mut load = 0;
        for (shard, (spec, copies)) in problem.shards.iter().zip(&layout.copies).enumerate() {
            load += i128::from(objective.of_copy(shard, true)[Resource::Load as usize]);
            if spec.usage == ShardUse::Open && spec.has_primary {
                copies.iter().for_each(|copy| held[copy.node].shards.push(shard));
            }
        }
        let hot_factor = i128::from(goal.hot_factor.min(MAX_HOT_FACTOR));
        Some(Self {
            limits: CountLimits::of(layout, goal),
            are_transfers_costly: layout.puts_resources_first(goal),
            layout,
            goal,
            held,
            hot_from: load * hot_factor / (1_000 * problem.shards.len().max(1) as i128),
            detours_left: MAX_DETOURS,
        })
    }

    /// Returns the number of the plan's steps for resources.
    pub(crate) fn steps(&self) -> usize {
        self.layout.for_resources.len()
    }

    /// Makes changes until there are no more.
    pub(crate) fn run(&mut self, search: Search<'_>) {
        self.detours_left = MAX_DETOURS;
        let mut is_closed = vec![false; self.held.len()];
        while self.steps() < MAX_STEPS
            && let Some(changes) = self.next(search, &mut is_closed)
        {
            let added: usize = changes.iter().map(|rated| rated.change.steps()).sum();
            if self.steps() + added > MAX_STEPS {
                return;
            }
            for Rated { change, resource, .. } in changes {
                let why = match resource {
                    Resource::Memory => Why::BalanceMemory,
                    Resource::Disk => Why::BalanceBytes,
                    Resource::Load => Why::BalanceLoad,
                };
                change.make(self.layout, why);
            }
            // The change may have made room for a node that had none.
            if is_closed.len() <= MAX_CLOSED {
                is_closed.fill(false);
            }
        }
    }

    /// Returns whether there is a change.
    pub(crate) fn finds(&mut self, search: Search<'_>) -> bool {
        self.detours_left = MAX_DETOURS;
        self.next(search, &mut vec![false; self.held.len()]).is_some()
    }

    /// Returns the changes for the worst node that has any. Closes the nodes that have none.
    fn next(&mut self, search: Search<'_>, is_closed: &mut [bool]) -> Option<Vec<Rated>> {
        let objective = self.layout.objective.as_ref()?;
        let mut sources: Vec<NodeIndex> =
            objective.nodes().filter(|node| !is_closed[*node] && search.is_above(objective, *node)).collect();
        sources.sort_by_cached_key(|node| Reverse(objective.cost(*node)));
        let closed = is_closed.iter().filter(|is_closed| **is_closed).count();
        for from in sources.into_iter().take(MAX_CLOSED.saturating_sub(closed)) {
            if let Some(changes) = self.relieve(from, search)
                && !self.awaits_hand_over(from, &changes, search)
            {
                return Some(changes);
            }
            is_closed[from] = true;
        }
        None
    }

    /// Returns one change for the node, or the two of a detour.
    fn relieve(&mut self, from: NodeIndex, search: Search<'_>) -> Option<Vec<Rated>> {
        let objective = self.layout.objective.as_ref()?;
        let is_reason = |resource: &Resource| {
            objective.pressure(from, *resource) > ratio_of(search.above) && objective.matters(from, *resource)
        };
        let may_transfer = search.may_transfer && search.resources.iter().any(is_reason);
        let search = Search { may_transfer, ..search };
        match self.best_from(from, search, None) {
            Some(rated) => Some(vec![rated]),
            None => self.detour(from, search),
        }
    }

    /// Whether `changes` transfer a copy for load, although handovers will gain a good part of that after their cooldown.
    fn awaits_hand_over(&mut self, from: NodeIndex, changes: &[Rated], search: Search<'_>) -> bool {
        let is_for_load =
            |rated: &Rated| rated.change.kind == ChangeKind::Move && rated.resource == Resource::Load;
        let may_wait = !search.looks_ahead && !self.goal.is_complete && self.are_transfers_costly;
        if !may_wait || !changes.iter().any(is_for_load) {
            return false;
        }
        let later = self.relieve(from, Search { may_transfer: false, looks_ahead: true, ..search });
        later.is_some_and(|later| worth(&later) * HAND_OVERS_PER_TRANSFER > worth(changes))
    }

    /// Returns a change that makes room on another node, and then the handover to that node.
    fn detour(&mut self, from: NodeIndex, search: Search<'_>) -> Option<Vec<Rated>> {
        let is_overloaded =
            self.layout.objective.as_ref()?.level(from, Resource::Load) > ratio_of(search.above);
        // The limits on counts apply to each change alone, so they would miss what two do together.
        if !is_overloaded || !search.hands_over() || !matches!(self.limits, CountLimits::Loose(_)) {
            return None;
        }
        let kind = ChangeKind::HandOver;
        let own = self.sample(from, search, None);
        let mut hand_overs = Vec::new();
        for (to, candidates) in self.targets(from, &own, kind, search) {
            for given in candidates.chunks(1).filter(|given| given[0].amounts != [0; 3]) {
                hand_overs.extend(self.best(
                    Choice { kind, from, to, given, returned: None },
                    search,
                    i128::MIN,
                ));
            }
        }
        hand_overs.sort_by_key(|hand_over| Reverse(hand_over.worth));
        hand_overs.truncate(DETOURS_PER_NODE.min(self.detours_left));
        self.detours_left -= hand_overs.len();

        let mut detours = Vec::new();
        for hand_over in hand_overs {
            let (shard, to) = (hand_over.change.shard, hand_over.change.to);
            self.layout.objective.as_mut()?.hand_over(shard, from, to);
            let making_room = self.best_from(to, search, Some(hand_over));
            self.layout.objective.as_mut()?.hand_over(shard, to, from);
            detours.extend(making_room.map(|making_room| vec![making_room, hand_over]));
        }
        detours.into_iter().min_by_key(|detour| Reverse(worth(detour)))
    }

    /// Returns the best change that relieves `from`. In a detour, it must make up for `hand_over`, and leave its shard alone.
    fn best_from(&mut self, from: NodeIndex, search: Search<'_>, hand_over: Option<Rated>) -> Option<Rated> {
        let least = hand_over.map_or(0, |rated| -rated.worth);
        let kept = hand_over.map(|rated| rated.change.shard);
        let own = self.sample(from, search, kept);
        for kind in search.kinds() {
            let targets = self.targets(from, &own, kind, search);
            let choices =
                targets.iter().map(|(to, given)| Choice { kind, from, to: *to, given, returned: None });
            if let Some(best) = best_of(choices.clone().filter_map(|choice| self.best(choice, search, least)))
            {
                return Some(best);
            }
            let mut exchanges = Vec::new();
            for choice in choices {
                let theirs = match kind {
                    ChangeKind::Move => self.sample(choice.to, search, kept),
                    // Few of the target's shards have a copy here, so a sample of them would miss those.
                    ChangeKind::HandOver => own.clone(),
                };
                let returned = self.candidates(kind, &theirs, choice.to, from);
                exchanges.extend(self.best(Choice { returned: Some(&returned), ..choice }, search, least));
            }
            if let Some(best) = best_of(exchanges.into_iter()) {
                return Some(best);
            }
        }
        None
    }

    /// Returns up to [`MAX_COPIES`] shards of the node that may change, without `kept`.
    fn sample(&mut self, node: NodeIndex, search: Search<'_>, kept: Option<usize>) -> Vec<usize> {
        let layout = &*self.layout;
        let Some(objective) = &layout.objective else { return Vec::new() };
        let held = &mut self.held[node];
        if !held.is_sorted {
            held.is_sorted = true;
            held.shards.sort_by_cached_key(|shard| {
                let amounts = objective.of_copy(*shard, layout.leads(*shard, node));
                let parts =
                    Resource::ALL.map(|resource| objective.ratio(node, resource, amounts[resource as usize]));
                Reverse(parts.iter().sum::<i64>())
            });
        }
        let is_free = |shard: &usize| {
            let is_waiting = layout.is_changed(*shard) || self.goal.recent.resting.contains(shard);
            !is_waiting || (search.looks_ahead && layout.stands_on(*shard, node))
        };
        // Each of the largest is a group of its own, and the sample has one shard of each group.
        let (largest, rest) = held.shards.split_at(held.shards.len().min(LARGEST_COPIES));
        let group_size = rest.len().div_ceil(MAX_COPIES - LARGEST_COPIES).max(1);
        let groups = largest.chunks(1).chain(rest.chunks(group_size));
        let sample = groups.filter_map(|group| group.iter().copied().find(is_free));
        sample.filter(|shard| Some(*shard) != kept).collect()
    }

    /// Returns the least used nodes that can take one of `own`, each with those that it can take.
    fn targets(
        &self,
        from: NodeIndex,
        own: &[usize],
        kind: ChangeKind,
        search: Search<'_>,
    ) -> Vec<(NodeIndex, Vec<Candidate>)> {
        let layout = &*self.layout;
        let Some(objective) = &layout.objective else { return Vec::new() };
        let mut nodes: Vec<NodeIndex> = match kind {
            ChangeKind::Move => objective.nodes().filter(|node| layout.takes(*node)).collect(),
            ChangeKind::HandOver => {
                own.iter().flat_map(|shard| &layout.copies[*shard]).map(|copy| copy.node).collect()
            }
        };
        nodes.retain(|node| *node != from && counts(layout.problem, *node));
        let worst =
            search.resources.iter().copied().max_by_key(|resource| objective.pressure(from, *resource));
        let resource = match kind {
            ChangeKind::Move => worst.unwrap_or(Resource::Load),
            ChangeKind::HandOver => Resource::Load,
        };
        nodes.sort_by_cached_key(|node| (objective.level(*node, resource), *node));
        nodes.dedup();
        let with_candidates = nodes.into_iter().map(|to| (to, self.candidates(kind, own, from, to)));
        with_candidates.filter(|(_, candidates)| !candidates.is_empty()).take(MAX_TARGETS).collect()
    }
}

impl Search<'_> {
    fn hands_over(&self) -> bool {
        self.resources.contains(&Resource::Load)
    }

    /// Returns the kinds of change that it may make, the cheaper first.
    fn kinds(&self) -> impl Iterator<Item = ChangeKind> + use<> {
        let hand_over = self.hands_over().then_some(ChangeKind::HandOver);
        hand_over.into_iter().chain(self.may_transfer.then_some(ChangeKind::Move))
    }

    fn is_above(&self, objective: &Objective, node: NodeIndex) -> bool {
        self.resources.iter().any(|resource| objective.pressure(node, *resource) > ratio_of(self.above))
    }
}

fn worth(changes: &[Rated]) -> i128 {
    changes.iter().map(|rated| rated.worth).sum()
}

/// Returns the first of the best, whose target is the least used.
fn best_of(changes: impl Iterator<Item = Rated>) -> Option<Rated> {
    changes.min_by_key(|rated| Reverse(rated.rank))
}
