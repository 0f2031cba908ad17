"""The vectors and the queries. They are created once, cached as a .npy file, and mapped into memory.

A file has the queries first, and then the vectors, in random order. So any prefix of a file is a smaller data set.
"""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

import numpy as np
from numpy.typing import NDArray

from .report import Failure, progress

Floats = NDArray[np.float32]
Integers = NDArray[np.int64]

DIMENSIONS = 384
VECTOR_BYTES = 4 * DIMENSIONS
QUERIES = 1_000
#: WordNet has about 117,000 distinct glosses, and the queries are held out.
MAX_REAL = 115_000

_INTRINSIC_DIMENSIONS = 32
_CLUSTERS = 1_000
#: The length of the noise, relative to that of a vector.
_NOISE = 0.2
_CHUNK = 10_000

SOURCES = {
    "real": "glosses of Princeton University's WordNet 3.0, embedded with all-MiniLM-L6-v2 (Xenova's ONNX export, 8-bit weights)",
    "synthetic": f"{_CLUSTERS:,} overlapping Gaussian clusters in {_INTRINSIC_DIMENSIONS} dimensions, projected at random, plus noise",
}


@dataclass(frozen=True)
class Dataset:
    """Unit vectors, and queries from the same distribution that are not among them."""

    #: A key of `SOURCES`.
    kind: str
    path: Path
    queries: Floats
    vectors: Floats

    @property
    def dimensions(self) -> int:
        return int(self.vectors.shape[1])


def prepare(kind: str, size: int, cache: Path, dimensions: int = DIMENSIONS) -> Dataset:
    """Returns `size` vectors, and first creates them if no cached file has enough. Only synthetic ones may have other dimensions."""
    assert kind == "synthetic" or dimensions == DIMENSIONS
    cache.mkdir(parents=True, exist_ok=True)
    name = kind if dimensions == DIMENSIONS else f"{kind}{dimensions}"
    cached = sorted((int(path.stem.partition("-")[2]), path) for path in cache.glob(f"{name}-*.npy"))
    path = next((path for count, path in cached if count >= size), cache / f"{name}-{size}.npy")
    if not path.exists():
        progress(f"creating {path}")
        unfinished = path.with_suffix(".part")
        out = np.lib.format.open_memmap(unfinished, "w+", np.float32, (QUERIES + size, dimensions))
        if kind == "real":
            _embed_glosses(out, cache)
        else:
            _synthesize(out)
        out.flush()
        unfinished.rename(path)
    rows = np.asarray(np.load(path, mmap_mode="r"))
    return Dataset(kind, path, rows[:QUERIES].copy(), rows[QUERIES : QUERIES + size])


def _embed_glosses(out: Floats, cache: Path) -> None:
    # A run with cached vectors does not load the encoder's libraries.
    from . import embedding

    texts = embedding.glosses()
    if len(texts) < len(out):
        raise Failure(f"WordNet has {len(texts):,} glosses, but {len(out):,} are needed: pass --data synthetic")
    embedding.embed(texts[: len(out)], out, cache / "model")


def _synthesize(out: Floats) -> None:
    """Uses a low intrinsic dimension, as embeddings have. No index works on vectors that fill all their dimensions evenly."""
    rng = np.random.default_rng(0)
    centers = rng.standard_normal((_CLUSTERS, _INTRINSIC_DIMENSIONS), np.float32)
    projection = rng.standard_normal((_INTRINSIC_DIMENSIONS, out.shape[1]), np.float32)
    for start in range(0, len(out), _CHUNK):
        latent = centers[rng.integers(_CLUSTERS, size=_CHUNK)] + rng.standard_normal((_CHUNK, _INTRINSIC_DIMENSIONS), np.float32)
        noise = rng.standard_normal((_CHUNK, out.shape[1]), np.float32)
        chunk = _normalized(_normalized(latent @ projection) + _NOISE * _normalized(noise))
        out[start : start + _CHUNK] = chunk[: len(out) - start]


def _normalized(rows: Floats) -> Floats:
    unit: Floats = rows / np.linalg.norm(rows, axis=1, keepdims=True)
    return unit
