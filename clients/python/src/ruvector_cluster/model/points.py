"""The points, searches and search results of `vector-node`, and the query results of a sidecar."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Iterable, Mapping, Optional, Sequence, SupportsFloat

from ..decode import Extra, extra_field, local
from ..ids import PointId, id_text

#: A condition on metadata, in MongoDB's form: `{"tenant": "a", "year": {"$gte": 2020}}`.
Filter = Mapping[str, Any]


@dataclass(frozen=True)
class Point:
    """A vector with its id."""

    #: 1 to 512 bytes of UTF-8. The constructor converts an integer or a UUID to its string form.
    id: str
    #: Stored as 32-bit floats. Responses have a tuple, which is empty with `with_vector=False`.
    vector: Sequence[float] = field(hash=False)
    #: Any JSON object.
    metadata: Optional[Mapping[str, Any]] = field(default=None, hash=False)
    extra: Extra = extra_field()

    if TYPE_CHECKING:

        def __init__(
            self, id: PointId, vector: Sequence[float], metadata: Optional[Mapping[str, Any]] = None, extra: Extra = ...
        ) -> None: ...

    def __post_init__(self) -> None:
        if type(self.id) is not str:
            object.__setattr__(self, "id", id_text(self.id))


@dataclass(frozen=True)
class Hit:
    """One result of a search."""

    id: str
    #: The distance to the query by the collection's metric: Euclidean, 1 - cosine, or minus the dot product.
    score: float
    extra: Extra = extra_field()
    #: None without `with_metadata=True`, and if the point has none.
    metadata: Optional[Mapping[str, Any]] = field(default=None, hash=False)
    #: None without `with_vector=True`.
    vector: Optional[Sequence[float]] = field(default=None, hash=False)


@dataclass(frozen=True)
class Search:
    """One search of `search_many`. The fields are the arguments of `search`."""

    vector: Iterable[SupportsFloat] = field(hash=False)
    k: int
    filter: Optional[Filter] = field(default=None, hash=False)
    with_metadata: bool = False
    with_vector: bool = False
    exact: bool = False
    ef: Optional[int] = None
    max_score: Optional[float] = None


@dataclass(frozen=True)
class SearchResult:
    """The hits of one search, and the shards that they come from."""

    #: Nearest first.
    hits: tuple[Hit, ...]
    shards_searched: int
    #: The shards that a partial search left out. They may have nearer points.
    shards_missing: tuple[int, ...] = ()
    extra: Extra = extra_field()
    #: The first 100 points that a partial search left out, because no copy has them intact.
    lost: tuple[str, ...] = ()


@dataclass(frozen=True)
class QueryResult:
    """What the programs of the sidecars returned for one query."""

    #: Each shard's result, in any order. With `top`, the merged hits instead, lowest score first.
    results: tuple[Any, ...] = field(hash=False)
    #: The shards that a partial query left out.
    shards_missing: tuple[int, ...] = ()
    extra: Extra = extra_field()
    #: The first 100 keys that a partial query left out, because no copy has their rows intact.
    lost: tuple[str, ...] = ()


@dataclass(frozen=True)
class Page:
    """One page of a scroll."""

    #: In ascending order of the ids' UTF-8 bytes. The last page may be empty.
    points: tuple[Point, ...]
    #: The `cursor` of the next page, or None after the last page.
    next_cursor: Optional[str]
    #: The ids in this page whose points no copy has intact. With a filter, these points may match.
    lost: tuple[str, ...] = ()


@dataclass(frozen=True)
class UpdateResult:
    """The result of an update by ids."""

    #: How many points were updated, or would be in a dry run.
    updated: int
    #: The ids that don't exist, in ascending order. They were not created.
    missing: tuple[str, ...] = ()


@dataclass(frozen=True)
class NodeInfo:
    """The configuration of one data node, and the state of its index."""

    version: str
    dimensions: int
    #: `euclidean`, `cosine` or `dot`.
    metric: str
    #: `flat` or `hnsw`.
    index: str
    #: How many of this node's vectors are in an index, in all collections.
    indexed: int
    #: How many of this node's vectors wait to be indexed. Searches find them too.
    index_backlog: int
    #: The id of the node that responded.
    node: str = local("")
    extra: Extra = extra_field()
    #: How the collection's vectors are held in memory: `none`, `f16` or `i8`.
    quantization: Optional[str] = field(default=None, compare=False)
    #: The SIMD instructions that the node uses: `avx512`, `avx2`, `neon` or `portable`.
    instructions: Optional[str] = field(default=None, compare=False)
