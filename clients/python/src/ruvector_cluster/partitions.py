"""Validates the names of partitions, and the ids of a partitioned collection. It does no I/O."""

from __future__ import annotations

from .errors import ConfigError, Invalid
from .ids import PointId, id_text
from .paths import encoded

#: An id has at most 512 bytes, including the separator.
_MAX_NAME_BYTES = 511


def partition_name(given: PointId) -> str:
    """Returns the string form of a name. Raises ConfigError, also for None and "", which must never stand for all partitions."""
    name = id_text(given)
    if not isinstance(name, str) or not encoded("partition", name) or len(name.encode()) > _MAX_NAME_BYTES:
        raise ConfigError(f"partition is {given!r:.60}: give a string of 1 to {_MAX_NAME_BYTES} bytes, an integer or a UUID")
    # A subclass of `str`, such as an enumeration, may print as something else.
    return name.encode().decode()


def prefix_of(partition: str, separator: str) -> str:
    """Returns what the partition's ids start with. Raises ConfigError."""
    if separator in partition:
        raise ConfigError(f"partition is {partition!r:.60}: give a name without the collection's separator {separator!r}")
    return partition + separator


def check_has_partition(id: str, separator: str) -> None:
    """Raises ConfigError unless the id starts with a partition."""
    if id.find(separator) < 1:
        raise ConfigError(f"the id {id!r:.60} has no partition: in this collection, an id has the form PARTITION{separator}NAME")


def not_partitioned(collection: str) -> Invalid:
    detail = f"the collection {collection!r:.80} has no partitions: they need a collection that was created with `partition_separator`"
    return Invalid(422, "invalid", detail, title="invalid")
