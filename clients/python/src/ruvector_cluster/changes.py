"""The typed events of a watch, and the changes in them."""

from __future__ import annotations

import json
from dataclasses import dataclass
from typing import Any, Mapping, Union

from .decode import BadShape, decode
from .model import CollectionRecord, Migration, Node, Shard, ShardMap
from .sse import StreamEvent


@dataclass(frozen=True)
class ShardChanged:
    """A shard of `default` changed or was split off; `shard` is its new state. Fields that are not replicated are None."""

    shard: Shard


@dataclass(frozen=True)
class NodeChanged:
    """A data node registered or changed. Fields that are not replicated are None."""

    node: Node


@dataclass(frozen=True)
class NodeRemoved:
    """A data node was deleted."""

    id: str


@dataclass(frozen=True)
class MigrationChanged:
    """A migration started, advanced or ended. Fields that are not replicated are None."""

    migration: Migration


@dataclass(frozen=True)
class PolicyChanged:
    """The rebalance policy was set, or rebalancing was paused or resumed."""

    revision: int


@dataclass(frozen=True)
class CollectionRecordChanged:
    """A collection was created, changed or dropped, or its aliases changed. It precedes the changes of its new shards."""

    record: CollectionRecord


@dataclass(frozen=True)
class CollectionShardChanged:
    """Like `ShardChanged`, for a shard of the named collection with the id `shard.collection`."""

    shard: Shard


@dataclass(frozen=True)
class PartitionedRecordChanged:
    """Like `CollectionRecordChanged`, for a partitioned collection. Code that doesn't know this type thus can't misroute its keys."""

    record: CollectionRecord


@dataclass(frozen=True)
class PartitionedShardChanged:
    """Like `CollectionShardChanged`, for a partitioned collection. A split-off shard may have `spread`."""

    shard: Shard


@dataclass(frozen=True)
class CollectionRemoved:
    """A collection was purged, with all its shards."""

    id: int


@dataclass(frozen=True)
class OtherChange:
    """A type of change that only newer control nodes know. Ignore it."""

    type: str
    data: Mapping[str, Any]


Change = Union[
    ShardChanged,
    NodeChanged,
    NodeRemoved,
    MigrationChanged,
    PolicyChanged,
    CollectionRecordChanged,
    CollectionShardChanged,
    PartitionedRecordChanged,
    PartitionedShardChanged,
    CollectionRemoved,
    OtherChange,
]


@dataclass(frozen=True)
class Snapshot:
    """The whole shard map. It supersedes all earlier events, and later events apply to it."""

    map: ShardMap

    @property
    def revision(self) -> int:
        return self.map.revision


@dataclass(frozen=True)
class Changes:
    """All changes of one revision, in the order in which they were applied."""

    revision: int
    changes: tuple[Change, ...]


@dataclass(frozen=True)
class Bookmark:
    """The watch has delivered all changes up to this revision. An idle watch gets one every 5 s."""

    revision: int


WatchEvent = Union[Snapshot, Changes, Bookmark]


@dataclass(frozen=True)
class _ChangesOnWire:
    revision: int
    changes: tuple[Any, ...]


@dataclass(frozen=True)
class _Removed:
    id: str


@dataclass(frozen=True)
class _Purged:
    id: int


@dataclass(frozen=True)
class _AtRevision:
    revision: int


def read_event(event: StreamEvent) -> Union[WatchEvent, None]:
    """Decodes a stream event. Returns None for an unknown event type. Raises BadShape."""
    if event.name not in ("snapshot", "change", "bookmark"):
        return None
    try:
        data = json.loads(event.data)
    except ValueError as error:
        raise BadShape(f"an event is not valid JSON: {error}") from error
    if event.name == "snapshot":
        return Snapshot(decode(ShardMap, data))
    if event.name == "bookmark":
        return Bookmark(decode(_AtRevision, data).revision)
    return _changes(data)


def _changes(data: Any) -> Changes:
    event = decode(_ChangesOnWire, data)
    return Changes(event.revision, tuple(_change(change) for change in event.changes))


def _change(data: Any) -> Change:
    if not isinstance(data, dict) or not isinstance(data.get("type"), str):
        raise BadShape("a change has no `type`")
    fields = {name: value for name, value in data.items() if name != "type"}
    kind = data["type"]
    if kind == "shard":
        return ShardChanged(decode(Shard, fields))
    if kind == "node":
        return NodeChanged(decode(Node, fields))
    if kind == "node_removed":
        return NodeRemoved(decode(_Removed, fields).id)
    if kind == "migration":
        return MigrationChanged(decode(Migration, fields))
    if kind == "policy":
        return PolicyChanged(decode(_AtRevision, fields).revision)
    if kind == "collection":
        return CollectionRecordChanged(decode(CollectionRecord, fields))
    if kind == "collection_shard":
        return CollectionShardChanged(decode(Shard, fields))
    if kind == "partitioned_collection":
        return PartitionedRecordChanged(decode(CollectionRecord, fields))
    if kind == "partitioned_shard":
        return PartitionedShardChanged(decode(Shard, fields))
    if kind == "collection_removed":
        return CollectionRemoved(decode(_Purged, fields).id)
    return OtherChange(kind, fields)
