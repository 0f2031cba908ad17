//! Relieves the nodes that use more than their share of memory, disk or load, by lowering the objective (`objective.rs`).
//!
//! The search is greedy. It takes the node with the highest part of the sum, and makes the best change of the first kind that has
//! one: a handover, an exchange of two handovers, a move, or an exchange of two moves. A change must gain more than it costs, both
//! in the resources that it is for and in all three. So balancing ends, and no change undoes an earlier one.
//!
//! A large primary's replicas may all be on busy nodes. If no change helps, the search therefore tries a *detour*: a handover that
//! overloads its target, together with the best change for that target.
//!
//! A plan changes each shard at most once, and has at most [`MAX_STEPS`] such steps. The next plan continues the work.
//!
//! Caveats: the search may miss the optimum, and in a large cluster it tries only a sample of the copies and targets. A node stays
//! above its share if one of its shards alone is.

use std::cmp::Reverse;

use super::count_limits::CountLimits;
use super::goal::Goal;
use super::layout::{Counting, Layout};
use super::objective::{Amounts, Doubt, Objective, Resource, as_gain, counts, ratio_of};
use super::problem::{NodeIndex, ShardUse, Why};

/// The most steps for resources in a plan.
pub(crate) const MAX_STEPS: usize = 64;

/// The most nodes that are examined without finding a change.
const MAX_CLOSED: usize = 64;

/// The most copies of a node that are candidates, and the most targets for them.
const MAX_COPIES: usize = 48;
const MAX_TARGETS: usize = 12;

/// The most handovers that are tried as the start of a detour, for one node and in all.
const DETOURS_PER_NODE: usize = 12;
const MAX_DETOURS: usize = 256;

/// A transfer must gain its bytes over the source's share, divided by this.
const TRANSFER_PART: i128 = 20;
/// A step must also gain its load over the source's share, divided by this.
const LOAD_PART: i128 = 200;
/// And it must gain 2^-30, which exceeds the errors of rounding.
pub(crate) const LEAST_GAIN: i128 = 1 << 18;
/// Where the disks don't count, steps have fixed costs instead: 2^-13, and 2^-10.
const SMALL_HAND_OVER_COST: i128 = 1 << 35;
const SMALL_TRANSFER_COST: i128 = 1 << 38;

/// A transfer gains at most this much of the load that it moves, which is the objective's slope at 1.125 times a share. A node whose
/// one hot shard keeps it far above that would otherwise give all its other copies away, for little.
const MAX_LOAD_GAIN_PERCENT: i128 = 40;
/// A transfer for load waits for handovers that will gain its worth, divided by this.
const AWAITED_PART: i128 = 8;

/// A hot shard moves before its neighbours only if that gains more than this many times as much, since it disturbs more requests.
const HOT_WORTH: i128 = 4;

/// What a search may change, and why.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Search<'s> {
    /// The resources that changes are for.
    pub(crate) resources: &'s [Resource],
    /// Only nodes above this many thousandths of their share are relieved.
    pub(crate) above: u64,
    pub(crate) doubt: Doubt,
    /// False if it makes only handovers.
    pub(crate) may_transfer: bool,
    /// Whether it also tries the shards that only a later plan may change.
    pub(crate) looks_ahead: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ChangeKind {
    HandOver,
    Move,
}

/// A handover or move, or an exchange of two.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Change {
    pub(crate) kind: ChangeKind,
    pub(crate) shard: usize,
    pub(crate) from: NodeIndex,
    pub(crate) to: NodeIndex,
    /// The shard that goes the other way.
    pub(crate) back: Option<usize>,
}

/// A shard, what would leave its node, and what that step costs.
type Candidate = (usize, Amounts, i128);

#[derive(Clone, Copy)]
struct Rated {
    change: Change,
    /// Its gain minus its cost.
    worth: i128,
    /// Among the changes that are worth enough, the one with the highest rank is made.
    rank: i128,
    /// The resource in which it gains most.
    resource: Resource,
}

pub(crate) struct Relief<'l, 'a> {
    layout: &'l mut Layout<'a>,
    goal: &'l Goal<'l>,
    limits: CountLimits,
    /// The shards of each node that may be changed, the largest first once the node has been looked at.
    held: Vec<(Vec<usize>, bool)>,
    /// The load from which a shard is hot.
    hot_from: i128,
    detours_left: usize,
}

impl<'l, 'a> Relief<'l, 'a> {
    /// Returns `None` if no node is above `search.above`.
    pub(crate) fn of(layout: &'l mut Layout<'a>, goal: &'l Goal<'l>, search: Search<'_>) -> Option<Self> {
        let (problem, objective) =
            (layout.problem, layout.objective.as_ref().filter(|it| search.has_source(it))?);
        let (mut held, mut load) = (vec![(Vec::new(), false); problem.nodes.len()], 0);
        for (shard, (spec, copies)) in problem.shards.iter().zip(&layout.copies).enumerate() {
            load += i128::from(objective.of_copy(shard, true)[Resource::Load as usize]);
            if spec.usage == ShardUse::Open && spec.has_primary {
                copies.iter().for_each(|copy| held[copy.node].0.push(shard));
            }
        }
        let hot_from =
            load * i128::from(goal.hot_factor.min(1 << 40)) / (1_000 * problem.shards.len().max(1) as i128);
        Some(Self {
            limits: CountLimits::of(layout, goal),
            layout,
            goal,
            held,
            hot_from,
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
        let mut steps = self.steps();
        while steps < MAX_STEPS
            && let Some(changes) = self.next(search, &mut is_closed)
        {
            steps += changes.iter().map(|rated| 1 + usize::from(rated.change.back.is_some())).sum::<usize>();
            if steps > MAX_STEPS {
                return;
            }
            for Rated { change, resource, .. } in changes {
                let why = match resource {
                    Resource::Memory => Why::BalanceMemory,
                    Resource::Disk => Why::BalanceBytes,
                    Resource::Load => Why::BalanceLoad,
                };
                make(self.layout, change, why);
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

    fn next(&mut self, search: Search<'_>, is_closed: &mut [bool]) -> Option<Vec<Rated>> {
        let objective = self.layout.objective.as_ref()?;
        let above =
            (0..is_closed.len()).filter(|node| search.is_above(objective, *node) && !is_closed[*node]);
        let mut sources: Vec<_> = above.map(|node| (Reverse(objective.cost(node)), node)).collect();
        sources.sort_unstable();
        sources.truncate(MAX_CLOSED.saturating_sub(is_closed.iter().filter(|is| **is).count()));
        sources.into_iter().find_map(|(_, from)| {
            let changes =
                self.relieve(from, search).filter(|changes| !self.awaits_hand_over(from, changes, search));
            is_closed[from] = changes.is_none();
            changes
        })
    }

    fn relieve(&mut self, from: NodeIndex, search: Search<'_>) -> Option<Vec<Rated>> {
        self.best_from(from, search, (0, None)).map(|rated| vec![rated]).or_else(|| self.detour(from, search))
    }

    /// Whether `changes` transfer a copy for load, although handovers will gain a good part of that after their cool-down.
    fn awaits_hand_over(&mut self, from: NodeIndex, changes: &[Rated], search: Search<'_>) -> bool {
        let is_for_load =
            |rated: &Rated| rated.change.kind == ChangeKind::Move && rated.resource == Resource::Load;
        let worth = |changes: &[Rated]| changes.iter().map(|rated| rated.worth).sum::<i128>();
        let may_wait =
            !search.looks_ahead && !self.goal.is_complete && self.layout.puts_resources_first(self.goal);
        let later = Search { may_transfer: false, looks_ahead: true, ..search };
        may_wait
            && changes.iter().any(is_for_load)
            && self.relieve(from, later).is_some_and(|later| worth(&later) * AWAITED_PART > worth(changes))
    }

    /// Returns a change that makes room on another node, and then the handover to that node.
    fn detour(&mut self, from: NodeIndex, search: Search<'_>) -> Option<Vec<Rated>> {
        let is_overloaded =
            self.layout.objective.as_ref()?.level(from, Resource::Load) > ratio_of(search.above);
        // The limits on counts apply to each change alone, so they would miss what two do together.
        if !(is_overloaded && search.hands_over() && matches!(self.limits, CountLimits::Loose(_))) {
            return None;
        }
        let (own, mut firsts) = (self.sample(from, search), Vec::new());
        for (to, given) in self.targets(from, &own, ChangeKind::HandOver, search) {
            let rate = |one: &Candidate| {
                self.best((from, to), ChangeKind::HandOver, (&[*one], None), search, i128::MIN)
            };
            firsts.extend(given.iter().filter(|(_, amounts, _)| *amounts != [0; 3]).filter_map(rate));
        }
        firsts.sort_by_key(|first| Reverse(first.worth));
        firsts.truncate(DETOURS_PER_NODE.min(self.detours_left));
        self.detours_left -= firsts.len();
        let with_second = |first: Rated| {
            let Change { shard, to, .. } = first.change;
            self.layout.objective.as_mut()?.hand_over(shard, from, to);
            let second = self.best_from(to, search, (-first.worth, Some(shard)));
            self.layout.objective.as_mut()?.hand_over(shard, to, from);
            Some(vec![second?, first])
        };
        firsts.into_iter().filter_map(with_second).min_by_key(|both| Reverse(both[0].worth + both[1].worth))
    }

    /// Returns the best change that relieves `from`, is worth more than `least`, and leaves the shard `kept` alone.
    fn best_from(
        &mut self,
        from: NodeIndex,
        search: Search<'_>,
        (least, kept): (i128, Option<usize>),
    ) -> Option<Rated> {
        let sample = |this: &mut Self, node: NodeIndex| {
            this.sample(node, search).into_iter().filter(|shard| Some(*shard) != kept).collect::<Vec<usize>>()
        };
        let own = sample(self, from);
        for kind in search.kind() {
            let targets = self.targets(from, &own, kind, search);
            let alone = targets
                .iter()
                .filter_map(|(to, given)| self.best((from, *to), kind, (given, None), search, least));
            if let Some(best) = best_of(alone) {
                return Some(best);
            }
            let mut exchanges = Vec::new();
            for (to, given) in &targets {
                // Few of the target's shards have a copy here, so a sample of them would miss those.
                let theirs = if kind == ChangeKind::Move { sample(self, *to) } else { own.clone() };
                let returned = self.candidates((*to, from), &theirs, kind);
                exchanges.extend(self.best((from, *to), kind, (given, Some(&returned)), search, least));
            }
            if let Some(best) = best_of(exchanges.into_iter()) {
                return Some(best);
            }
        }
        None
    }

    /// Returns up to [`MAX_COPIES`] shards of the node that may change: its largest, and others of all sizes.
    fn sample(&mut self, node: NodeIndex, search: Search<'_>) -> Vec<usize> {
        let (layout, (held, is_sorted)) = (&*self.layout, &mut self.held[node]);
        if let Some(objective) = layout.objective.as_ref().filter(|_| !std::mem::replace(is_sorted, true)) {
            held.sort_by_cached_key(|shard| {
                let amounts = objective.of_copy(*shard, layout.leads(*shard, node));
                Reverse(
                    Resource::ALL
                        .map(|it| objective.ratio(node, it, amounts[it as usize]))
                        .iter()
                        .sum::<i64>(),
                )
            });
        }
        let resting = &self.goal.recent.resting;
        let is_free = |shard: &usize| {
            let is_waiting = layout.is_changed(*shard) || resting.contains(shard);
            !is_waiting || (search.looks_ahead && layout.stands_on(*shard, node))
        };
        let (largest, rest) = held.split_at(held.len().min(MAX_COPIES / 3));
        let groups =
            largest.chunks(1).chain(rest.chunks(rest.len().div_ceil(MAX_COPIES - MAX_COPIES / 3).max(1)));
        groups.filter_map(|group| group.iter().copied().find(is_free)).collect()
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
            ChangeKind::Move => (0..self.held.len()).filter(|node| layout.takes(*node)).collect(),
            ChangeKind::HandOver => {
                own.iter().flat_map(|shard| &layout.copies[*shard]).map(|copy| copy.node).collect()
            }
        };
        nodes.retain(|node| *node != from && counts(layout.problem, *node));
        let worst = search.resources.iter().copied().max_by_key(|resource| objective.level(from, *resource));
        let resource = worst.filter(|_| kind == ChangeKind::Move).unwrap_or(Resource::Load);
        nodes.sort_by_cached_key(|node| (objective.level(*node, resource), *node));
        nodes.dedup();
        let with_given = nodes.into_iter().map(|to| (to, self.candidates((from, to), own, kind)));
        with_given.filter(|(_, given)| !given.is_empty()).take(MAX_TARGETS).collect()
    }

    /// Returns those of `shards` that the placement rules let go from one node to the other.
    fn candidates(
        &self,
        (from, to): (NodeIndex, NodeIndex),
        shards: &[usize],
        kind: ChangeKind,
    ) -> Vec<Candidate> {
        let layout = &*self.layout;
        let candidate = |shard: usize| {
            let objective = layout.objective.as_ref()?;
            let leads = layout.leads(shard, from);
            let amounts = match kind {
                ChangeKind::HandOver => {
                    let copy = layout.copies[shard].iter().find(|copy| leads && copy.node == to);
                    copy.filter(|copy| layout.may_lead(shard, copy)).map(|_| objective.of_role(shard))?
                }
                ChangeKind::Move => {
                    // A copy that would overfill the target as much is too costly to move. Its neighbours move instead.
                    let level = |node| {
                        objective.ratio(
                            node,
                            Resource::Disk,
                            objective.of_copy(shard, false)[Resource::Disk as usize],
                        )
                    };
                    let is_giant = level(to) >= level(from).max(ratio_of(self.goal.start));
                    (!is_giant && may_move(layout, shard, from, to))
                        .then(|| objective.of_copy(shard, leads))?
                }
            };
            let share =
                |resource: Resource| as_gain(objective.ratio(from, resource, amounts[resource as usize]));
            let cost = share(Resource::Disk) / TRANSFER_PART + share(Resource::Load) / LOAD_PART;
            let least = match (objective.use_of(from, Resource::Disk), kind) {
                (Some(_), _) => LEAST_GAIN,
                (None, ChangeKind::HandOver) => SMALL_HAND_OVER_COST,
                (None, ChangeKind::Move) => SMALL_TRANSFER_COST,
            };
            Some((shard, amounts, least + cost))
        };
        shards.iter().copied().filter_map(candidate).collect()
    }

    /// Returns the best change that gives one of `given`, and takes one of `returned` if there is such a list.
    fn best(
        &self,
        (from, to): (NodeIndex, NodeIndex),
        kind: ChangeKind,
        (given, returned): (&[Candidate], Option<&[Candidate]>),
        search: Search<'_>,
        least: i128,
    ) -> Option<Rated> {
        let objective = self.layout.objective.as_ref()?;
        let is_costly = kind == ChangeKind::Move && self.layout.puts_resources_first(self.goal);
        let mut best: Option<Rated> = None;
        for (shard, amounts, cost) in given.iter().copied() {
            let is_hot = i128::from(objective.of_copy(shard, true)[Resource::Load as usize]) > self.hot_from;
            for (back, other, its_cost) in returned.unwrap_or(&[(0, [0; 3], 0)]).iter().copied() {
                let mut gains = objective.gains((from, to), (amounts, other), search.doubt);
                if is_costly {
                    let load = Resource::Load as usize;
                    let moved = objective.ratio(from, Resource::Load, (amounts[load] - other[load]).abs());
                    gains[load] = gains[load].min(as_gain(moved) * MAX_LOAD_GAIN_PERCENT / 100);
                }
                let wanted: i128 = search.resources.iter().map(|resource| gains[*resource as usize]).sum();
                let worth = wanted.min(gains.iter().sum()) - cost - its_cost;
                let rank = if is_hot { worth / HOT_WORTH } else { worth };
                let change = Change { kind, shard, from, to, back: returned.map(|_| back) };
                if worth > least
                    && best.is_none_or(|best| rank > best.rank)
                    && change.is_allowed(self.layout, self.goal, &self.limits)
                {
                    let most =
                        search.resources.iter().copied().max_by_key(|resource| gains[*resource as usize]);
                    // The handover of a detour gains nothing by itself.
                    let resource = most.filter(|_| kind == ChangeKind::Move).unwrap_or(Resource::Load);
                    best = Some(Rated { change, worth, rank, resource });
                }
            }
        }
        best
    }
}

impl Change {
    /// Whether both nodes keep their margins, and the counts stay within `limits`.
    pub(crate) fn is_allowed(self, layout: &Layout<'_>, goal: &Goal<'_>, limits: &CountLimits) -> bool {
        let size = |shard: usize| layout.problem.shards[shard].size;
        let (given, returned) = (size(self.shard), self.back.map(size).unwrap_or_default());
        let has_margins = layout.keeps_margin(goal, self.to, given.beyond(returned))
            && layout.keeps_margin(goal, self.from, returned.beyond(given));
        (self.kind == ChangeKind::HandOver || has_margins) && limits.allow(layout, self)
    }
}

impl Search<'_> {
    fn hands_over(&self) -> bool {
        self.resources.contains(&Resource::Load)
    }

    /// Returns what it may use, the cheaper first.
    fn kind(&self) -> impl Iterator<Item = ChangeKind> + use<> {
        self.hands_over()
            .then_some(ChangeKind::HandOver)
            .into_iter()
            .chain(self.may_transfer.then_some(ChangeKind::Move))
    }

    fn has_source(&self, objective: &Objective) -> bool {
        objective.nodes().any(|node| self.is_above(objective, node))
    }

    fn is_above(&self, objective: &Objective, node: NodeIndex) -> bool {
        self.resources.iter().any(|resource| objective.level(node, *resource) > ratio_of(self.above))
    }
}

/// Returns the first of the best, whose target is the least used.
fn best_of(changes: impl Iterator<Item = Rated>) -> Option<Rated> {
    changes.min_by_key(|rated| Reverse(rated.rank))
}

/// Whether the placement rules allow the move.
pub(crate) fn may_move(layout: &Layout<'_>, shard: usize, from: NodeIndex, to: NodeIndex) -> bool {
    layout.is_spread(shard, to, Some(from), Counting::All)
        && layout.may_take(shard, to)
        && layout.may_inherit(shard, from, to)
}

/// Applies a change, and records `why` for its steps. An exchange is later recognized as two adjacent steps in opposite
/// directions. So after a single step, an exchange between the same nodes starts with the half that has the same direction.
pub(crate) fn make(layout: &mut Layout<'_>, change: Change, why: Why) {
    let Change { kind, shard, from, to, back } = change;
    let (there, back) = (Some((shard, from, to)), back.map(|shard| (shard, to, from)));
    let is_misleading = layout.went_alone == Some((to, from));
    layout.went_alone = back.is_none().then_some((from, to));
    for (shard, from, to) in if is_misleading { [back, there] } else { [there, back] }.into_iter().flatten() {
        match kind {
            ChangeKind::HandOver => layout.promote(shard, to),
            ChangeKind::Move => layout.relocate(shard, from, to),
        }
        layout.for_resources.push((shard, why));
    }
}
