"""The arguments and the result of `Client.what_if`."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Mapping, Optional

from ..decode import Extra, extra_field


@dataclass(frozen=True)
class NewNodes:
    """Hypothetical data nodes with the memory, disk, capacity and labels of `like`, and by default its zone and rack."""

    like: str
    count: int = 1
    zone: Optional[str] = None
    rack: Optional[str] = None


@dataclass(frozen=True)
class AffectedShards:
    """Some of the shards that exist now. It is false if there are none."""

    count: int
    #: The first 1,000.
    shards: tuple[int, ...]
    #: The names of the collections of all of them.
    collections: tuple[str, ...]
    extra: Extra = extra_field()

    def __bool__(self) -> bool:
        return self.count > 0


@dataclass(frozen=True)
class NodeUsage:
    """How full a data node is."""

    copies: int
    #: The bytes of their keys and values.
    size_bytes: int
    #: The share of its memory that is in use, which may exceed 1. None unless it reports what its copies take.
    memory: Optional[float]
    #: The share of its disk or of its `capacity_bytes`, whichever is higher.
    disk: Optional[float]
    over_watermark: bool
    extra: Extra = extra_field()


@dataclass(frozen=True)
class NodeForecast:
    """A data node in a forecast. Added nodes are called `new-1`, `new-2` and so on."""

    id: str
    zone: Optional[str]
    rack: Optional[str]
    #: None for an added node.
    before: Optional[NodeUsage]
    #: None for a lost node.
    after: Optional[NodeUsage]
    extra: Extra = extra_field()


@dataclass(frozen=True)
class Forecast:
    """What the cluster would do after hypothetical changes."""

    base_revision: int
    #: The shards that are left without an in-sync copy, and so stop serving.
    unavailable: AffectedShards
    #: The shards that fall below `min_in_sync`, and refuse writes until their copies are rebuilt.
    read_only: AffectedShards
    #: The shards that keep serving, but have a copy that no node can take.
    unplaced: AffectedShards
    #: The causes of that: too_few_nodes, no_room or spread_rule.
    unplaced_codes: tuple[str, ...]
    #: Whether the shards that are not `unavailable` get all their copies, below the watermarks. None if that is unknown.
    fits: Optional[bool]
    #: The number of copies that are moved or rebuilt.
    transfers: int
    transfer_bytes: int
    shards_before: int
    #: The number of shards after the automatic splits.
    shards_after: int
    #: The node that ends with the highest share of its memory or disk in use.
    fullest: Optional[str]
    nodes: tuple[NodeForecast, ...]
    #: What the forecast had to assume or leave out.
    warnings: tuple[str, ...]
    extra: Extra = extra_field()
    #: The number of transfers for each reason.
    transfer_reasons: Mapping[str, int] = field(default_factory=dict, hash=False)
