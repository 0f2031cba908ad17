"""The part of the cached map that leads from a collection's name and a key to a shard. It is immutable, and does no I/O."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from typing import Iterable, Mapping, Optional

from .hashing import shard_of_key, shard_of_partitioned_key, shards_of_partition
from .model import CollectionRecord
from .model.collections import DEFAULT_COLLECTION


@dataclass(frozen=True)
class KeySpace:
    """The division of one collection's keys into shards."""

    #: The collection's id, which is that of its first shard.
    id: int
    num_shards: int
    cuts: Mapping[int, tuple[int, ...]]
    #: `default` has none until it gets an alias or placement rules.
    record: Optional[CollectionRecord] = None
    #: The hash of the partition that a cut spreads, by the id of its new shard.
    spreads: Mapping[int, int] = field(default_factory=dict)

    @property
    def separator(self) -> Optional[str]:
        """None if the collection has no partitions."""
        return None if self.record is None else self.record.partition_separator

    def shards_of(self, keys: Iterable[str]) -> list[int]:
        separator, cuts = self.separator, self.cuts
        if separator is None:
            return [shard_of_key(key, self.num_shards, cuts, collection=self.id) for key in keys]
        return [shard_of_partitioned_key(key, self.num_shards, cuts, self.spreads, collection=self.id, separator=separator) for key in keys]

    def shards_of_partition(self, partition: str) -> list[int]:
        return shards_of_partition(partition, self.num_shards, self.cuts, self.spreads, collection=self.id)

    def shards(self) -> list[int]:
        return [*range(self.id, self.id + self.num_shards), *(into for cuts in self.cuts.values() for into in cuts)]

    def with_cut(self, from_: int, into: int, spread: Optional[str]) -> KeySpace:
        spreads = self.spreads if spread is None else {**self.spreads, into: int(spread, 16)}
        # One event may add several shards in any order. A shard's later cuts have higher ids.
        return replace(self, cuts={**self.cuts, from_: tuple(sorted((*self.cuts.get(from_, ()), into)))}, spreads=spreads)

    def names(self) -> tuple[str, ...]:
        """Returns its name, its aliases and its `@ID`. A dropped collection has none."""
        if self.record is None:
            return (DEFAULT_COLLECTION, "@0")
        return () if self.record.state == "dropped" else (self.record.name, *self.record.aliases, self.record.reference)


def by_name(spaces: Iterable[KeySpace]) -> dict[str, KeySpace]:
    return {name: space for space in spaces for name in space.names()}
