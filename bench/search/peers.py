# mypy: disable-error-code="import-not-found"
"""The libraries that the nodes are compared with. Each searches one query at a time, on the calling thread."""

from __future__ import annotations

import os
from importlib.metadata import version
from pathlib import Path
from typing import Any

import faiss
import numpy as np
from usearch.index import Index

from .dataset import DIMENSIONS, Dataset, Floats
from .model import Hits, K, Model
from .report import progress

_CONNECTIVITY, _EXPANSION_ADD, _EXPANSION_SEARCH = 16, 128, 64

DESCRIPTION = (
    f"faiss-cpu {version('faiss-cpu')} with one IndexFlatIP; usearch {version('usearch')} with one f32 graph per shard, connectivity "
    f"{_CONNECTIVITY}, and expansion {_EXPANSION_ADD} / {_EXPANSION_SEARCH}. Their CPU time includes the calls from Python"
)


class Faiss:
    """An exact scan. The vectors have unit length, so their inner product is their cosine."""

    def __init__(self, vectors: Floats) -> None:
        faiss.omp_set_num_threads(1)
        self._index = faiss.IndexFlatIP(DIMENSIONS)
        self._index.add(vectors)

    def search(self, query: Floats) -> Hits:
        products, points = self._index.search(query[None], K)
        return list(zip(points[0].tolist(), (1 - products[0]).tolist()))


class Usearch:
    """Searches several HNSW graphs, and merges their hits."""

    def __init__(self, graphs: list[Any]) -> None:
        self._graphs = graphs

    @classmethod
    def of_shards(cls, dataset: Dataset, model: Model) -> Usearch:
        """Has one graph per shard, with the same points as the cluster's shard had when it was loaded."""
        # Building the graphs takes minutes and is not measured, so they are cached.
        name = f"usearch-{version('usearch')}-{dataset.path.stem}-{len(dataset.vectors)}-{model.num_shards}"
        directory = dataset.path.with_name(name)
        directory.mkdir(exist_ok=True)
        return cls([_shard_graph(directory / f"{shard}.usearch", model, shard) for shard in range(model.num_shards)])

    @classmethod
    def trivial(cls, model: Model) -> Usearch:
        """Has one graph of k vectors per shard, so a search costs little more than the calls from Python."""
        graph = _empty_graph()
        graph.add(np.arange(K), model.vectors[:K], threads=1)
        return cls([graph] * model.num_shards)

    def search(self, query: Floats) -> Hits:
        merged: list[tuple[float, int]] = []
        for graph in self._graphs:
            matches = graph.search(query, K, threads=1)
            merged.extend(zip(matches.distances.tolist(), matches.keys.tolist()))
        return [(point, distance) for distance, point in sorted(merged)[:K]]


def _empty_graph() -> Any:
    return Index(ndim=DIMENSIONS, metric="cos", dtype="f32", connectivity=_CONNECTIVITY, expansion_add=_EXPANSION_ADD)


def _shard_graph(path: Path, model: Model, shard: int) -> Any:
    graph = _empty_graph()
    if path.exists():
        graph.load(str(path))
    else:
        progress(f"building usearch's graph of shard {shard}")
        points = np.flatnonzero(model.shards == shard)
        graph.add(points, model.vectors[points], threads=os.cpu_count() or 1)
        unfinished = path.with_suffix(".part")
        graph.save(str(unfinished))
        unfinished.rename(path)
    graph.expansion_search = _EXPANSION_SEARCH
    return graph
