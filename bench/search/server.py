"""The operations by which `vector-node`, pgvector and Chroma are compared."""

from __future__ import annotations

from typing import Protocol

from .dataset import Floats
from .model import Hits


class Server(Protocol):
    """A running server with an empty collection for cosine distance."""

    name: str

    def load(self, vectors: Floats) -> None:
        """Writes row `n` as point `n`. Returns once all points are durable and in an HNSW index."""

    def settle(self) -> None:
        """Returns once the background work that a load causes has ended."""

    def use_ef(self, ef: int) -> None:
        """Sets the number of candidates that later searches keep."""

    def search(self, query: Floats) -> Hits:
        """Returns the ids and distances of the nearest points, from the index."""

    def cpu_s(self) -> float:
        """Returns the CPU time of all of the server's processes. Two values compare only without a `use_ef` between them."""
