//! The scenarios with repeated and given-up writes.

use super::{AtOnce, BASE, Bounds, FencedBy, NONE, Scenario};
use crate::attempts::Attempt;

const ATTEMPTS: Scenario = Scenario { fenced_by: FencedBy::Copies, states: 2_500, ..BASE };
const TWICE: u8 = Attempt::First.bit() | Attempt::Repeat.bit();
const FORWARDS: u8 = Attempt::GivenUp.bit() | Attempt::NextForward.bit();

pub(super) const ORDERS: Scenario = Scenario {
    name: "attempts",
    about: "three attempts of a call, its writer's next call and another writer arrive in any order",
    bounds: Bounds {
        attempts: TWICE | Attempt::Marker.bit() | Attempt::NextCall.bit() | Attempt::OtherWriter.bit(),
        ..NONE
    },
    ..ATTEMPTS
};

pub(super) const FAILOVER: Scenario = Scenario {
    name: "attempts-failover",
    about: "a promotion or a crash comes between the attempts of a write, which may be in flight",
    bounds: Bounds { attempts: TWICE | Attempt::Marker.bit(), crashes: 1, promotions: 1, ..NONE },
    at_once: AtOnce { stores: false, ..AtOnce::ALL },
    ..ATTEMPTS
};

pub(super) const MOVE: Scenario = Scenario {
    name: "attempts-move",
    about: "a new copy is filled and promoted between the attempts of a write",
    bounds: Bounds { attempts: TWICE | Attempt::OtherWriter.bit(), migrations: 1, promotions: 1, ..NONE },
    whole: true,
    ..ATTEMPTS
};

pub(super) const SPLIT: Scenario = Scenario {
    name: "attempts-split",
    about: "a cut at any moment of a write's attempts, and of a given-up forward",
    bounds: Bounds { attempts: TWICE | Attempt::Marker.bit() | FORWARDS, splits: 1, ..NONE },
    at_once: AtOnce { installs: false, ..AtOnce::ALL },
    ..ATTEMPTS
};

pub(super) const GIVEN_UP: Scenario = Scenario {
    name: "attempts-given-up",
    about: "a forward that its gateway has given up races with the next one, a promotion and a crash",
    bounds: Bounds { attempts: FORWARDS, crashes: 1, promotions: 1, ..NONE },
    at_once: AtOnce { requests: false, installs: false, ..AtOnce::ALL },
    ..ATTEMPTS
};
