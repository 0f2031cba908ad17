"""Explanations of shard placement. The `code` fields are stable, and the `detail` fields are human-readable."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Optional

from ..decode import Extra, extra_field
from .enums import CopyRole, MigrationKind, MigrationPhase, Open, open_dataclass
from .plans import Move


@dataclass(frozen=True)
class Reason:
    """A reason, as a code and as text."""

    code: str
    detail: str


@dataclass(frozen=True)
class Origin:
    """How a copy was placed on its node."""

    migration: Optional[int]
    detail: str


@open_dataclass
class CopyExplained:
    """Why a copy is on its node, and whether it will stay. `role`: primary, replica, learner or retiring."""

    node: str
    role: Open[CopyRole]
    in_sync: bool
    origin: Origin
    code: str
    detail: str
    extra: Extra = extra_field()


@dataclass(frozen=True)
class NodeExplained:
    """Whether a node is eligible for a copy of the shard, and why."""

    node: str
    may_take: bool
    in_place_of: tuple[str, ...]
    code: str
    detail: str
    extra: Extra = extra_field()


@open_dataclass
class PendingMigration:
    """The shard's migration, which has not ended."""

    id: int
    phase: Open[MigrationPhase]
    kind: Open[MigrationKind]
    from_: Optional[str]
    to: Optional[str]
    reason: str
    error: Optional[str]
    extra: Extra = extra_field()


@dataclass(frozen=True)
class Explanation:
    """`GET /v1/shards/{id}/explain`."""

    shard: int
    epoch: int
    revision: int
    #: Whether the explanation accounts for the sizes that data nodes report. False for a stale read from a follower.
    from_leader: bool
    summary: str
    copies: tuple[CopyExplained, ...]
    nodes: tuple[NodeExplained, ...]
    pending: Optional[PendingMigration]
    #: The moves that the coordinator currently plans for this shard, in order.
    next: tuple[Move, ...]
    #: Everything that prevents a further move from being planned or started.
    waits: tuple[Reason, ...]
    extra: Extra = extra_field()
