"""Each program in examples/sidecar is short, passes `check`, and serves a real cluster."""

from __future__ import annotations

import base64
import math
import struct
import sys
import unittest
from contextlib import closing
from typing import Any

from sidecars import EXAMPLES, FAISS, SidecarCluster, is_running, run_check, write_request

MAX_LINES = 40
TEXTS = {"a": {"text": "A fox, a fox"}, "b": {"text": "The fox and the old dog"}, "c": {"text": "The dog"}, "d": {"text": "A fox"}}


class Examples(unittest.TestCase):
    def check(self, name: str, command: list[str]) -> None:
        samples = EXAMPLES / f"{name}.samples.json"
        done = run_check(samples, command, "--rounds", "6")
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)

    def serve(self, command: list[str], rows: dict[str, Any], query: Any) -> None:
        """Of the rows, `query` must rank `a` first and `b` second, once `d` is deleted."""
        with closing(SidecarCluster(command, nodes=2, num_shards=1)) as cluster:
            cluster.start()
            primary, api = cluster.primary(0), cluster.replica(0).api
            api.write({**rows, "a": rows["c"]})
            api.write({"a": rows["a"]})
            api.delete(["d"])
            self.assertEqual([hit["key"] for hit in api.query(query, top=2)], ["a", "b"])
            for bad in (None, {}, {"text": 1, "vector": [1]}):
                self.assertEqual(api.send("POST", "rows", write_request({"a": bad})).status, 422, bad)
                self.assertEqual(api.send("POST", "query", {"query": bad}).status, 422, bad)
            pid = primary.program_pid()
            self.assertEqual(primary.terminate(), 0)
            self.assertEqual([hit["key"] for hit in api.query(query, top=2)], ["a", "b"])
            self.assertEqual(api.rows(), {key: rows[key] for key in "abc"})
            self.assertFalse(is_running(pid))

    def test_each_has_at_most_40_lines_and_a_test(self) -> None:
        programs = [*EXAMPLES.glob("*.py"), *EXAMPLES.glob("*.js")]
        self.assertGreaterEqual(len(programs), 3)
        for path in programs:
            self.assertLessEqual(len(path.read_text().splitlines()), MAX_LINES, path)
            self.assertTrue(hasattr(self, f"test_{path.stem}"), path)

    def test_faiss_index(self) -> None:
        self.check("faiss_index", FAISS)
        rows = {key: {"vector": [x, 0, 0]} for key, x in [("a", 1), ("b", 2), ("c", 3), ("d", 0)]}
        self.serve(FAISS, rows, {"vector": [0, 0, 0], "k": 2})

    def test_faiss_index_takes_vectors_as_base64(self) -> None:
        def packed(*numbers: float) -> dict[str, str]:
            return {"vector": base64.b64encode(struct.pack(f"<{len(numbers)}f", *numbers)).decode()}

        with closing(SidecarCluster(FAISS, nodes=1, num_shards=1)) as cluster:
            cluster.start()
            api = cluster.primary(0).api
            api.write({"packed": packed(1, 0, 0), "list": {"vector": [0, 2, 0]}})
            for query in (packed(0, 0, 1), {"vector": [0, 0, 1]}):
                self.assertEqual(api.query(query, top=2), [{"key": "packed", "score": 2}, {"key": "list", "score": 5}])
            for bad in (packed(1, 0), packed(math.nan, 0, 0), packed(1e30, 0, 0), {"vector": "AAAA"}, {"vector": "[1, 0, 0]"}):
                self.assertEqual(api.send("POST", "rows", write_request({"a": bad})).status, 422, bad)
                self.assertEqual(api.send("POST", "query", {"query": bad}).status, 422, bad)

    def test_fts5_index(self) -> None:
        command = [sys.executable, str(EXAMPLES / "fts5_index.py")]
        self.check("fts5_index", command)
        self.serve(command, TEXTS, {"match": "fox"})

    def test_keywords(self) -> None:
        command = ["node", str(EXAMPLES / "keywords.js")]
        self.check("keywords", command)
        self.serve(command, TEXTS, {"word": "fox"})
