"""What nodes answer, as frozen dataclasses.

Names, units and meanings are the API's. Enumerations stay strings, since a newer control node may name more. Unknown fields are
kept in `extra`. Soft fields are None where nobody has reported them, and in stale answers of a control node that does not lead.
A new field goes last, behind `extra`, so that positional arguments keep their meaning.
"""

from .cluster import Cluster, Event, FieldChange, Health, HealthReason, Leader, Member, ResumeReport, ShardCounts
from .enums import (
    CopyRole,
    EventOrder,
    HealthStatus,
    MemberRole,
    MigrationKind,
    MigrationPhase,
    NodeIntent,
    NodeStatus,
    ShardStatus,
    Strategy,
)
from .explain import CopyExplained, Explanation, NodeExplained, Origin, PendingMigration, Reason
from .nodes import BlockedCopy, Drain, Node
from .plans import Balance, HotNode, HotShard, Hotspots, Infeasible, Move, Plan, Policy
from .points import Hit, Point
from .shards import AwaitedReport, MapNode, MapShard, Migration, NodeAddr, Route, Shard, ShardMap

__all__ = [
    "AwaitedReport",
    "Balance",
    "BlockedCopy",
    "Cluster",
    "CopyExplained",
    "CopyRole",
    "Drain",
    "Event",
    "EventOrder",
    "Explanation",
    "FieldChange",
    "Health",
    "HealthReason",
    "HealthStatus",
    "Hit",
    "HotNode",
    "HotShard",
    "Hotspots",
    "Infeasible",
    "Leader",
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
    "NodeIntent",
    "NodeStatus",
    "Origin",
    "PendingMigration",
    "Plan",
    "Point",
    "Policy",
    "Reason",
    "ResumeReport",
    "Route",
    "Shard",
    "ShardCounts",
    "ShardMap",
    "ShardStatus",
    "Strategy",
]
