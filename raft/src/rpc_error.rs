//! Converts RPC failures to openraft's errors. openraft backs off if a node is unreachable, and otherwise retries immediately.

use openraft::errors::{NetworkError, RPCError, Unreachable};

use crate::codec::CodecError;
use crate::transport::TransportError;
use crate::types::TypeConfig;

impl From<TransportError> for RPCError<TypeConfig> {
    fn from(error: TransportError) -> Self {
        match &error {
            TransportError::Unreachable { .. } | TransportError::Refused { .. } => {
                Self::Unreachable(Unreachable::new(&error))
            }
            TransportError::NoAnswer { .. } => Self::Network(NetworkError::new(&error)),
        }
    }
}

/// Codec errors count as unreachable, because an immediate retry would fail again.
impl From<CodecError> for RPCError<TypeConfig> {
    fn from(error: CodecError) -> Self {
        Self::Unreachable(Unreachable::new(&error))
    }
}
