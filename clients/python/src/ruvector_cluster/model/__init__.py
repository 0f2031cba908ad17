"""API responses, as frozen dataclasses.

Names, units and meanings are those of the HTTP API. Enumerations are strings, since a newer control node may send more values. Unknown
fields go into `extra`. Fields that are not replicated are None until a node reports them, and in stale reads from a follower.

Add new fields last, after `extra`, so that positional arguments keep their meaning.
"""

from .cluster import Cluster, Event, FieldChange, Health, HealthReason, Leader, Member, ResumeReport, Settings, ShardCounts
from .collections import AliasChange, Collection, CollectionRecord, Placement
from .enums import (
    CollectionState,
    CopyRole,
    EventOrder,
    HealthStatus,
    MemberRole,
    MigrationKind,
    MigrationPhase,
    NodeIntent,
    NodeStatus,
    ShardStatus,
    SplitPhase,
    Strategy,
    WithoutQuorum,
)
from .explain import CopyExplained, Explanation, NodeExplained, Origin, PendingMigration, Reason
from .nodes import BlockedCopy, Drain, Node, StartProgress
from .plans import Balance, HotNode, HotShard, Hotspots, Infeasible, Move, Plan, Policy
from .points import Filter, Hit, NodeInfo, Page, Point, Search, SearchResult, UpdateResult
from .shards import (
    AwaitedReport,
    Candidate,
    MapCollection,
    MapNode,
    MapShard,
    Migration,
    NodeAddr,
    Route,
    Shard,
    ShardMap,
    Split,
    SplitOffShard,
)
from .verifications import DamagedCopy, Verification

__all__ = [
    "AliasChange",
    "AwaitedReport",
    "Balance",
    "BlockedCopy",
    "Candidate",
    "Cluster",
    "Collection",
    "CollectionRecord",
    "CollectionState",
    "CopyExplained",
    "CopyRole",
    "DamagedCopy",
    "Drain",
    "Event",
    "EventOrder",
    "Explanation",
    "FieldChange",
    "Filter",
    "Health",
    "HealthReason",
    "HealthStatus",
    "Hit",
    "HotNode",
    "HotShard",
    "Hotspots",
    "Infeasible",
    "Leader",
    "MapCollection",
    "MapNode",
    "MapShard",
    "Member",
    "MemberRole",
    "Migration",
    "MigrationKind",
    "MigrationPhase",
    "Move",
    "Node",
    "NodeAddr",
    "NodeExplained",
    "NodeInfo",
    "NodeIntent",
    "NodeStatus",
    "Origin",
    "Page",
    "PendingMigration",
    "Placement",
    "Plan",
    "Point",
    "Policy",
    "Reason",
    "ResumeReport",
    "Route",
    "Search",
    "SearchResult",
    "Settings",
    "Shard",
    "ShardCounts",
    "ShardMap",
    "ShardStatus",
    "Split",
    "SplitOffShard",
    "SplitPhase",
    "StartProgress",
    "Strategy",
    "UpdateResult",
    "Verification",
    "WithoutQuorum",
]
