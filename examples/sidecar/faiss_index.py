"""Exact nearest neighbours, in memory. Value: {"vector": V}. Query: {"vector": V, "k": 10}. V: a list, or base64 of float32s."""
import sys
from base64 import b64decode
from typing import Any
import faiss  # type: ignore[import-not-found, unused-ignore]
import numpy as np
from ruvector_cluster.sidecar import Index, Row, serve

class Faiss(Index):
    def __init__(self, directory: object, config: Any) -> None:
        faiss.omp_set_num_threads(1)  # Each index has a thread of its own already.
        size = config["dimensions"] if config else int(sys.argv[1])
        centroid = faiss.IndexFlatL2(size)
        centroid.add(np.zeros((1, size), "float32"))
        self.index = faiss.IndexIVFFlat(centroid, size, 1)  # With one list, the search is exact.
        self.index.set_direct_map_type(faiss.DirectMap.Hashtable)  # Removes a row without scanning the others.
        self.config, self.ids, self.keys = config, dict[str, int](), dict[int, str]()

    @classmethod
    def validate(cls, value: Any, config: Any) -> Any:
        size, given = config["dimensions"] if config else int(sys.argv[1]), value["vector"]
        vector = np.frombuffer(b64decode(given, validate=True), "<f4") if isinstance(given, str) else np.array(given, float)
        if vector.shape != (size,) or not np.abs(vector).max() < 1e15:  # Distances must fit a float32.
            raise ValueError(f"vector must have {size} numbers between -1e15 and 1e15")
        return vector[np.newaxis]  # For `apply` and `query`: faiss takes a matrix.

    def apply(self, put: list[Row], remove: list[str]) -> None:
        for key in self.ids.keys() & (remove + [row.key for row in put]):
            self.index.remove_ids(np.array([self.ids[key]]))
            del self.keys[self.ids.pop(key)]
        for id, row in enumerate(put, next(reversed(self.keys), 0) + 1):  # The last id in `keys` is the highest.
            self.index.add_with_ids(self.validate(row.value, self.config), np.array([id]))
            self.ids[row.key], self.keys[id] = id, row.key

    def query(self, query: Any) -> Any:  # Faiss allocates k hits, and pads them with the id -1.
        scores, ids = self.index.search(self.validate(query, self.config), min(query.get("k", 10), len(self.ids) + 1))
        return [{"key": self.keys[id], "score": score} for id, score in zip(ids[0].tolist(), scores[0].tolist()) if id >= 0]

if __name__ == "__main__":
    serve(Faiss)
