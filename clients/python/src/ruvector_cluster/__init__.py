"""Client of ruvector-cluster, the coordinator of a sharded vector database.

`Client` routes keys by a cached map, follows what changes, and administers the cluster. Everything it raises on purpose is a
`ClusterError`. `hashing` has the functions from a key to its shard.
"""

from . import hashing
from .access import Access
from .changes import (
    Bookmark,
    Change,
    Changes,
    MigrationChanged,
    NodeChanged,
    NodeRemoved,
    OtherChange,
    PolicyChanged,
    ShardChanged,
    Snapshot,
    WatchEvent,
)
from .client import Client
from .errors import (
    BadAnswer,
    ClientClosed,
    ClusterError,
    Compacted,
    ConfigError,
    Conflict,
    Forbidden,
    Invalid,
    Malformed,
    NotFound,
    OtherCluster,
    OutcomeUnknown,
    PreconditionFailed,
    Refused,
    TooLarge,
    Unauthenticated,
    Unavailable,
    UnknownHash,
    Untrusted,
)
from .held import Freshness
from .model import *  # noqa: F403
from .model import __all__ as _model_names
from .paths import Consistency
from .watch import Watch

__all__ = [
    "Access",
    "BadAnswer",
    "Bookmark",
    "Change",
    "Changes",
    "Client",
    "ClientClosed",
    "ClusterError",
    "Compacted",
    "ConfigError",
    "Conflict",
    "Consistency",
    "Forbidden",
    "Freshness",
    "Invalid",
    "Malformed",
    "MigrationChanged",
    "NodeChanged",
    "NodeRemoved",
    "NotFound",
    "OtherChange",
    "OtherCluster",
    "OutcomeUnknown",
    "PolicyChanged",
    "PreconditionFailed",
    "Refused",
    "ShardChanged",
    "Snapshot",
    "TooLarge",
    "Unauthenticated",
    "Unavailable",
    "UnknownHash",
    "Untrusted",
    "Watch",
    "WatchEvent",
    "hashing",
    *_model_names,
]
