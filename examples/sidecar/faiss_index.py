"""Exact nearest neighbours, in memory. Value: {"vector": [...]}. Query: {"vector": [...], "k": 10}."""
import sys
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
        self.config, self.next_id, self.ids, self.keys = config, 0, dict[str, int](), dict[int, str]()

    @classmethod
    def validate(cls, value: Any, config: Any) -> None:
        size, vector = config["dimensions"] if config else int(sys.argv[1]), np.array(value["vector"], float)
        if vector.shape != (size,) or not np.abs(vector).max() < 1e15:  # Distances must fit a float32.
            raise ValueError(f"vector must have {size} numbers between -1e15 and 1e15")

    def apply(self, put: list[Row], remove: list[str]) -> None:
        for key in self.ids.keys() & (remove + [row.key for row in put]):
            self.index.remove_ids(np.array([self.ids[key]]))
            del self.keys[self.ids.pop(key)]
        for row in put:
            self.next_id += 1
            self.index.add_with_ids(np.array([row.value["vector"]], "float32"), np.array([self.next_id]))
            self.ids[row.key], self.keys[self.next_id] = self.next_id, row.key

    def query(self, query: Any) -> Any:
        self.validate(query, self.config)
        k = min(query.get("k", 10), len(self.ids) + 1)  # Faiss allocates k hits, and pads them with the id -1.
        scores, ids = self.index.search(np.array([query["vector"]], "float32"), k)
        return [{"key": self.keys[id], "score": score} for id, score in zip(ids[0].tolist(), scores[0].tolist()) if id >= 0]

if __name__ == "__main__":
    serve(Faiss)
