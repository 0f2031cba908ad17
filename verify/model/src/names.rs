//! Checks the design of name fencing: **a request that starts after settlement is never served by the old target.**
//!
//! Unlike the rest of this crate, this model is abstract, and runs no production code. It has one shard of the collection that
//! loses a name, with copies on two nodes. The name is switched, and the shard fails over, in either order. The gateway is cut
//! off from the control nodes, so it keeps using the name. Each node may lag for as long as it likes.

use stateright::{Checker, Model, Property};

/// The shard's first primary, and its successor.
const NODES: [usize; 2] = [0, 1];

/// The parts of the design. A test removes each in turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rule {
    /// A node refuses a name that its newer record lacks.
    Fence,
    /// It checks again before it responds.
    Recheck,
    /// A primary counts for settlement only once it has its current assignment.
    AwaitSuccessor,
    /// Settlement also waits until the read promises to the first primary have expired.
    AwaitPromises,
}

/// What the control nodes have committed, or what a node has installed of that.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Assignment {
    is_switched: bool,
    primary: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Request {
    node: usize,
    is_read: bool,
    began_after_settlement: bool,
    has_arrived: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct State {
    /// Every committed assignment, oldest first.
    log: Vec<Assignment>,
    /// Indices into the log: what each node has installed, and what the leader has heard of that.
    installed: [usize; 2],
    heard: [usize; 2],
    /// The first primary may serve reads without asking the second copy.
    has_promise: bool,
    /// The leader has seen that the primary has the switch.
    is_observed: bool,
    /// The promise that existed then has not expired yet.
    awaits_promise: bool,
    is_settled: bool,
    request: Option<Request>,
    /// Whether the old target has served a request that began before settlement, and one that began after it.
    served: [bool; 2],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    Switch,
    FailOver,
    Install(usize),
    Heartbeat(usize),
    Promise,
    ExpirePromise,
    Observe,
    Settle,
    Send { node: usize, is_read: bool },
    Arrive,
    Respond,
}

struct Names {
    without: Option<Rule>,
}

impl State {
    fn committed(&self) -> Assignment {
        self.log[self.log.len() - 1]
    }

    fn assignment_of(&self, node: usize) -> Assignment {
        self.log[self.installed[node]]
    }

    /// The first primary needs its other copy, or for a read that copy's promise. The successor waits until the promise is over.
    fn can_serve(&self, Request { node, is_read, .. }: Request) -> bool {
        let is_confirmed = self.assignment_of(1).primary == 0 || (is_read && self.has_promise);
        self.assignment_of(node).primary == node && if node == 0 { is_confirmed } else { !self.has_promise }
    }
}

impl Names {
    fn has(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }

    fn has_heard_primary(&self, state: &State) -> bool {
        let heard = state.log[state.heard[state.committed().primary]];
        heard.is_switched && (heard == state.committed() || !self.has(Rule::AwaitSuccessor))
    }

    fn refuses(&self, state: &State, node: usize) -> bool {
        self.has(Rule::Fence) && state.assignment_of(node).is_switched
    }
}

impl Model for Names {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State { log: vec![Assignment::default()], ..State::default() }]
    }

    fn actions(&self, _: &State, actions: &mut Vec<Action>) {
        use Action::{Arrive, ExpirePromise, FailOver, Observe, Promise, Respond, Settle, Switch};
        actions.extend([Switch, FailOver, Promise, ExpirePromise, Observe, Settle, Arrive, Respond]);
        for node in NODES {
            actions.extend([Action::Install(node), Action::Heartbeat(node)]);
            actions.extend([false, true].map(|is_read| Action::Send { node, is_read }));
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let (mut next, committed) = (state.clone(), state.committed());
        match (action, state.request) {
            (Action::Switch, _) if !committed.is_switched => {
                next.log.push(Assignment { is_switched: true, ..committed })
            }
            (Action::FailOver, _) if committed.primary == 0 => {
                next.log.push(Assignment { primary: 1, ..committed })
            }
            (Action::Install(node), _) if state.installed[node] + 1 < state.log.len() => {
                next.installed[node] += 1
            }
            (Action::Heartbeat(node), _) => next.heard[node] = state.installed[node],
            (Action::Promise, _) if state.assignment_of(1).primary == 0 => next.has_promise = true,
            (Action::ExpirePromise, _) => (next.has_promise, next.awaits_promise) = (false, false),
            (Action::Observe, _) if !state.is_observed && self.has_heard_primary(state) => {
                (next.is_observed, next.awaits_promise) =
                    (true, state.has_promise && self.has(Rule::AwaitPromises));
            }
            (Action::Settle, _) if state.is_observed && !state.awaits_promise => next.is_settled = true,
            (Action::Send { node, is_read }, _) => {
                next.request = Some(Request {
                    node,
                    is_read,
                    began_after_settlement: state.is_settled,
                    has_arrived: false,
                });
            }
            (Action::Arrive, Some(request)) if !self.refuses(state, request.node) => {
                next.request = Some(Request { has_arrived: true, ..request });
            }
            (Action::Respond, Some(request)) if request.has_arrived && state.can_serve(request) => {
                let is_refused = self.has(Rule::Recheck) && self.refuses(state, request.node);
                next.served[usize::from(request.began_after_settlement)] |= !is_refused;
                next.request = None;
            }
            _ => return None,
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("fenced", |_, state: &State| !state.served[1]),
            Property::sometimes("serves and settles", |_, state: &State| state.served[0] && state.is_settled),
        ]
    }
}

#[test]
fn old_target_serves_no_request_that_starts_after_settlement() {
    Names { without: None }.checker().spawn_bfs().join().assert_properties();
}

#[test]
fn each_rule_is_needed() {
    for rule in [Rule::Fence, Rule::Recheck, Rule::AwaitSuccessor, Rule::AwaitPromises] {
        let checked = Names { without: Some(rule) }.checker().spawn_bfs().join();
        assert!(checked.discovery("fenced").is_some(), "{rule:?} is not needed");
    }
}
