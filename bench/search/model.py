"""The points that the cluster must have, and their true nearest neighbors by brute force.

Point `n` has the id `str(n)`. Its vector is a row of the data set, at first row `n`. An overwritten point takes the row of a deleted
one, so the data keep their distribution and need no second matrix.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property

import numpy as np
from ruvector_cluster.hashing import shard_of_key

from .dataset import Floats, Integers

K = 10
#: The metadata field `bucket` has this many values, which are equally frequent and independent of the vectors.
BUCKETS = 10_000
_DELETED = -1
#: Covers the rounding of a sum of `f32` products.
_TOLERANCE = 1e-5
_CHUNK = 10_000

#: The point and the score of each hit of one search.
Hits = Sequence[tuple[int, float]]


@dataclass(frozen=True)
class Truth:
    """The correct results of some queries, among the points in the first `buckets` buckets."""

    queries: Floats
    buckets: int
    #: The number of hits that a search must return.
    hits: int
    #: The distance of each query's last hit. Comparing distances instead of ids treats ties correctly.
    radii: Floats


@dataclass(frozen=True)
class Quality:
    """How some results compare with the truth."""

    recall: float
    #: The number of searches with too few or too many hits.
    miscounted: int
    #: The number of hits that are deleted, repeated or excluded by the filter, or whose score is not that of the current vector.
    wrong: int


@dataclass(frozen=True)
class Change:
    """The points to delete and to overwrite, and the vectors that they had before."""

    deleted: Integers
    overwritten: Integers
    former_rows: Integers


class Model:
    def __init__(self, vectors: Floats, num_shards: int = 1) -> None:
        self.vectors = vectors
        self.num_shards = num_shards
        #: The row of each point's vector.
        self.rows = np.arange(len(vectors))
        self._rng = np.random.default_rng(1)

    @cached_property
    def shards(self) -> Integers:
        """The shard of each point."""
        return np.array([shard_of_key(str(point), self.num_shards) for point in range(len(self.vectors))])

    def live(self) -> Integers:
        return np.flatnonzero(self.rows != _DELETED)

    def shard_sizes(self) -> list[int]:
        return [int(size) for size in np.bincount(self.shards[self.live()], minlength=self.num_shards)]

    def change(self, share: float) -> Change:
        """Picks `share` of the points at random. Deletes one half of them, and overwrites the other half."""
        live = self.live()
        picked = self._rng.choice(live, (2, max(1, round(len(live) * share / 2))), replace=False)
        deleted, overwritten = picked
        former_rows = self.rows[picked.T.ravel()]
        self.rows[overwritten] = self.rows[deleted]
        self.rows[deleted] = _DELETED
        return Change(deleted, overwritten, former_rows)

    def truth(self, queries: Floats, buckets: int = BUCKETS) -> Truth:
        live = self.live()
        rows = self.rows[live[live % BUCKETS < buckets]]
        nearest: Floats = np.empty((len(queries), 0), np.float32)
        for start in range(0, len(rows), _CHUNK):
            distances = np.hstack([nearest, 1 - queries @ self.vectors[rows[start : start + _CHUNK]].T])
            nearest = np.partition(distances, min(K, distances.shape[1]) - 1, axis=1)[:, :K]
        return Truth(queries, buckets, nearest.shape[1], nearest.max(axis=1))

    def judge(self, truth: Truth, results: Sequence[Hits]) -> Quality:
        """Judges the results of the first queries of `truth`."""
        found = miscounted = wrong = 0
        for query, radius, hits in zip(truth.queries, truth.radii, results):
            distances = self._valid_distances(query, hits, truth.buckets)
            found += min(truth.hits, sum(distance <= float(radius) + _TOLERANCE for distance in distances))
            miscounted += len(hits) != truth.hits
            wrong += len(hits) - len(distances)
        return Quality(found / (truth.hits * len(results)), miscounted, wrong)

    def _valid_distances(self, query: Floats, hits: Hits, buckets: int) -> list[float]:
        valid = []
        for point, score in dict(hits).items():
            if self.rows[point] != _DELETED and point % BUCKETS < buckets:
                distance = 1 - float(query @ self.vectors[self.rows[point]])
                if abs(distance - score) <= _TOLERANCE:
                    valid.append(distance)
        return valid
