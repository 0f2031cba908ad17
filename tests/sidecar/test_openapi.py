"""The sidecar's OpenAPI document agrees with its router and its responses. test_security.py checks the roles."""

from __future__ import annotations

import json
from typing import Any

from data_node import Document, Node, check_examples, check_guesses, routes_of
from sidecars import FAISS, OPENAPI, SidecarCluster, SidecarTest

ROW = {"key": "a", "value": {"vector": [1, 0, 0]}}
QUERY = {"query": {"vector": [1, 0, 0]}}

# Bodies that both the document and the node must reject, with the node's status.
INVALID: list[tuple[str, Any, int]] = [
    ("/v1/rows", {"rows": [{"key": "a"}]}, 400),
    ("/v1/rows", {"rows": [{**ROW, "key": "a" * 513}]}, 422),
    ("/v1/rows", {"rows": [{**ROW, "stamp": "1"}]}, 422),
    ("/v1/rows", {"rows": [ROW] * 10_001}, 422),
    ("/v1/delete", {"keys": [""]}, 422),
    ("/v1/delete", {"keys": ["a"], "all": True}, 422),
    ("/v1/delete", {}, 400),
    ("/v1/delete", {"partition": ""}, 422),
    ("/v1/scroll", {"partition": None}, 400),
    ("/v1/scroll", {"limit": 0}, 422),
    ("/v1/scroll", {"limit": 10_001}, 422),
    ("/v1/query", {}, 400),
    ("/v1/query", {**QUERY, "top": 10_001}, 422),
    ("/v1/query", {**QUERY, "partial": "yes"}, 400),
    ("/v1/query", {**QUERY, "k": 1}, 422),
]


class OpenApi(SidecarTest):
    @classmethod
    def new_cluster(cls) -> SidecarCluster:
        return SidecarCluster(FAISS, nodes=1, num_shards=1)

    def setUp(self) -> None:
        self.node = Node(self.cluster.sidecars["d1"].addr, Document(OPENAPI.read_text()))

    def test_node_serves_the_document(self) -> None:
        served = self.node.call("GET", "/v1/openapi.json", status=200)
        self.assertTrue(served == json.loads(OPENAPI.read_text()), "the node serves another document: build it again")

    def test_document_has_exactly_the_routes_of_the_router(self) -> None:
        self.assertEqual(routes_of(OPENAPI.parent), set(self.node.document.operations))

    def test_examples(self) -> None:
        check_examples(self.node, "/v1/rows")

    def test_guesses(self) -> None:
        check_guesses(self.cluster.sidecars["d1"].addr, "/v1/rows", {"rows": [ROW]})

    def test_errors(self) -> None:
        for path, body, status in INVALID:
            with self.subTest(path=path, body=str(body)[:80]):
                self.assertFalse(self.node.document.request_validator("POST", path).is_valid(body))
                self.node.call("POST", path, body, status=status)
        self.node.call("GET", "/v1/rows/{key}", id="x", status=404)
        self.node.call("POST", "/v1/query", {"query": {"vector": [1]}}, status=422)
        self.node.call("POST", "/v1/scroll", {}, query="?consistency=fresh", status=400)
        self.node.call("POST", "/v1/scroll", {}, headers={"X-Node-Id": "another"}, status=421)
        self.assertEqual(self.node.call("POST", "/v1/rows", {"rows": [ROW]}, headers={"X-Shard-Epoch": "0"}, status=409)["not_done"], ["a"])
