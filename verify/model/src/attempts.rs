//! The attempts of repeated and given-up writes. Each may reach a primary at any time, as if the network had held it.

use ruvector_cluster_data_node::replica::Value;
use ruvector_cluster_data_node::unstable::{ClientWrite, Origin};
use ruvector_cluster_protocol::ids::Incarnation;
use ruvector_cluster_protocol::write_id::WriteId;

use crate::key::KEY;

/// A request that a client or a gateway has sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Attempt {
    /// The first attempt of a call.
    First,
    /// Its second attempt.
    Repeat,
    /// The marker of a third attempt, which skips the key.
    Marker,
    /// The next call of the same writer.
    NextCall,
    /// A call of another writer. The model's primaries remember only one.
    OtherWriter,
    /// A write without an id that its gateway has given up.
    GivenUp,
    /// The next write through that gateway.
    NextForward,
}

impl Attempt {
    pub(crate) const ALL: [Self; 7] = [
        Self::First,
        Self::Repeat,
        Self::Marker,
        Self::NextCall,
        Self::OtherWriter,
        Self::GivenUp,
        Self::NextForward,
    ];

    /// Returns its bit in a set of attempts.
    pub(crate) const fn bit(self) -> u8 {
        1 << self as u8
    }

    /// Returns the value that its call writes.
    pub(crate) fn value(self) -> Option<&'static str> {
        match self {
            Self::First | Self::Repeat => Some("repeated"),
            Self::Marker => None,
            Self::NextCall => Some("next call"),
            Self::OtherWriter => Some("other writer"),
            Self::GivenUp => Some("given up"),
            Self::NextForward => Some("next forward"),
        }
    }

    /// Returns the value that must not be written after this attempt has succeeded.
    pub(crate) fn fenced_value(self) -> Option<&'static str> {
        match self {
            Self::Marker | Self::NextCall => Self::First.value(),
            Self::NextForward => Self::GivenUp.value(),
            Self::First | Self::Repeat | Self::OtherWriter | Self::GivenUp => None,
        }
    }

    pub(crate) fn write(self) -> ClientWrite {
        let write = match self.value() {
            Some(value) => ClientWrite::new(KEY.name().into(), Some(Value::from(value))),
            None => ClientWrite::marker(0),
        };
        let with_id = |writer, sequence, attempt| ClientWrite {
            id: Some(WriteId::new(writer, sequence, attempt)),
            ..write.clone()
        };
        let forwarded = |number| ClientWrite {
            origin: Some(Origin { gateway: 1, generation: (Incarnation(1), number) }),
            ..write.clone()
        };
        match self {
            Self::First => with_id(1, 10, 1),
            Self::Repeat => with_id(1, 10, 2),
            Self::Marker => with_id(1, 10, 3),
            Self::NextCall => with_id(1, 11, 1),
            Self::OtherWriter => with_id(2, 20, 1),
            Self::GivenUp => forwarded(0),
            Self::NextForward => forwarded(1),
        }
    }
}
