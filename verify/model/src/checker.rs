//! The stateright model and its properties.

use stateright::{Model, Property};

use crate::actions::Action;
use crate::ghost::Rule;
use crate::scenario::Scenario;
use crate::world::World;

const LIVE: &str = "without further faults, each key is served again, and hand-overs and cuts end";
const LIVE_IN_OUTAGE: &str = "the shard keeps serving if the control cluster never returns";

/// The names of the liveness properties.
pub(crate) const LIVENESS: [&str; 2] = [LIVE, LIVE_IN_OUTAGE];

/// The state space of one scenario.
pub struct Space {
    scenario: Scenario,
    begin: World,
}

impl Space {
    /// Builds a scenario's state space. Returns `None` if the initial state can't be reached, which is itself a bug.
    #[must_use]
    pub fn new(scenario: &Scenario) -> Option<Self> {
        Some(Self { scenario: *scenario, begin: World::initial(scenario).ok()? })
    }

    /// Whether this state is sampled for the liveness checks.
    fn is_sampled(&self, world: &World) -> bool {
        world.ghost.violation.is_none() && world.fingerprint().is_multiple_of(self.scenario.good_every.max(1))
    }
}

fn holds(world: &World, rule: Rule) -> bool {
    world.ghost.violation.as_ref().is_none_or(|violation| violation.rule != rule)
}

impl Model for Space {
    type State = World;
    type Action = Action;

    fn init_states(&self) -> Vec<World> {
        vec![self.begin.clone()]
    }

    fn actions(&self, world: &World, actions: &mut Vec<Action>) {
        world.actions(actions);
    }

    fn next_state(&self, world: &World, action: Action) -> Option<World> {
        world.after(action)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let always = Property::<Self>::always;
        vec![
            always(
                "one primary serves in each epoch, and none serves a request that began after a newer one served",
                |_, world| holds(world, Rule::OnePrimary),
            ),
            always("no read is stale, and no write that was acknowledged or read is lost", |_, world| {
                holds(world, Rule::NothingIsLost)
            }),
            always(
                "each in-sync copy has all that was acknowledged or read, each complete one all that was acknowledged",
                |_, world| holds(world, Rule::InSyncHasAll),
            ),
            always("a primary was in sync or complete when it was promoted", |_, world| {
                holds(world, Rule::PromotedInSync)
            }),
            always("a failover replaces only a primary that is down or fenced", |_, world| {
                holds(world, Rule::FailedOverWhenDownOrFenced)
            }),
            always("with the setting `stop`, a primary serves only while it has a lease", |_, world| {
                holds(world, Rule::StopsWithoutLease)
            }),
            always("an accepted in-sync set names its members' current incarnations", |_, world| {
                holds(world, Rule::MembersAreCurrent)
            }),
            always("a primary persists its epoch before it serves", |_, world| {
                holds(world, Rule::EpochStored)
            }),
            always("an acknowledged write is on min_in_sync disks", |_, world| {
                holds(world, Rule::EnoughCopies)
            }),
            always("the last in-sync copy is not given up", |_, world| holds(world, Rule::LastCopyStays)),
            always("the replicated state's invariants hold, and nothing panics", |_, world| {
                holds(world, Rule::StateHolds)
            }),
            always("a command that is repeated changes nothing", |_, world| {
                holds(world, Rule::RepeatsChangeNothing)
            }),
            always("each key has one shard, and no copy stores another shard's key", |_, world| {
                holds(world, Rule::OneShardPerKey)
            }),
            always("a copy makes its shard's cuts in order, before it adopts a later epoch", |_, world| {
                holds(world, Rule::CutsBeforeEpoch)
            }),
            always("without faults, a split fails no request and drops no copy", |_, world| {
                holds(world, Rule::SplitFailsNothing)
            }),
            always("a conditional write directly follows the write that it expected", |_, world| {
                holds(world, Rule::ConditionHeld)
            }),
            always("a condition fails only if its key has another stamp", |_, world| {
                holds(world, Rule::FailureJustified)
            }),
            always("a write takes effect at most once, and only while its call runs", |_, world| {
                holds(world, Rule::OnceWithinCall)
            }),
            always(LIVE, |space, world| !space.is_sampled(world) || world.is_live()),
            always(LIVE_IN_OUTAGE, |space, world| {
                !world.is_outage || !space.is_sampled(world) || world.can_serve_in_outage()
            }),
        ]
    }
}
