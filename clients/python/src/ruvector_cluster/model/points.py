"""The points and search results of `vector-node`."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, Mapping, Optional, Sequence

from ..decode import Extra, extra_field


@dataclass(frozen=True)
class Point:
    """A vector with its id."""

    #: 1 to 512 bytes of UTF-8.
    id: str
    #: Stored as 32-bit floats. Responses have a tuple.
    vector: Sequence[float] = field(hash=False)
    #: Any JSON object.
    metadata: Optional[Mapping[str, Any]] = field(default=None, hash=False)
    extra: Extra = extra_field()


@dataclass(frozen=True)
class Hit:
    """One result of a search."""

    id: str
    #: The Euclidean distance to the query.
    score: float
    extra: Extra = extra_field()
