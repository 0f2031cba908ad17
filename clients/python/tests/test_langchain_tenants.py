"""How the LangChain store selects a tenant, against scripted nodes."""

from __future__ import annotations

import asyncio
import json
from typing import Any
from unittest import mock

from langchain_core.documents import Document
from langchain_core.embeddings import DeterministicFakeEmbedding

from ruvector_cluster import ConfigError
from ruvector_cluster.langchain import RuvectorStore
from support.scripted import Asked, Reply
from test_collections import in_map, record
from test_map import map_at
from test_retry import Scripted

COSINE, DOT, PLAIN = 4, 6, 8
EMBEDDING = DeterministicFakeEmbedding(size=1)


class Tenants(Scripted):
    """The alias `live` refers to one of two partitioned collections, or to a plain one."""

    def setUp(self) -> None:
        self.target, self.revision = COSINE, 7
        self.data, self.control = self.node(self.serve_search), self.node(self.serve_map)
        self.user = self.client(self.control.addr, max_map_age=600)
        self.all = RuvectorStore(self.user, EMBEDDING, collection="live")
        self.acme = RuvectorStore(self.user, EMBEDDING, collection="live", partition="acme")

    def serve_map(self, asked: Asked) -> Reply:
        def entry(id: int, **more: Any) -> Any:
            return in_map(record(id, f"c{id}", *["live"] * (id == self.target), **more), "d1", "d1")

        partitioned = [entry(id, partition_separator="/", config={"metric": metric}) for id, metric in [(COSINE, "cosine"), (DOT, "ip")]]
        nodes = {"d1": {"addr": self.data.addr, "status": "alive"}}
        return Reply(200, map_at(self.revision, nodes=nodes, collections=[entry(PLAIN)], partitioned=partitioned))

    def serve_search(self, asked: Asked) -> Reply:
        hit = {"id": "acme/a", "score": -0.5 if self.target == DOT else 0.25, "metadata": {"page_content": "text"}}
        return Reply(200, {"results": [hit], "shards_searched": 1}, {"X-Collection-Id": str(self.target)})

    def switch(self, target: int) -> None:
        self.target, self.revision = target, self.revision + 1

    def refused(self, name: str) -> Any:
        return self.assertRaisesRegex(TypeError, f"'{name}'.*partition=TENANT")

    def relevance(self) -> float:
        return self.acme.similarity_search_with_relevance_scores("query")[0][1]

    def test_retriever_refuses_unknown_arguments(self) -> None:
        for store in (self.all, self.acme, RuvectorStore(self.user, EMBEDDING)):
            for name in ("tenant", "namespace", "partition", "user_id", "fliter"):
                with self.refused(name):
                    store.as_retriever(**{name: "globex"})
        self.assertEqual(self.control.asked, [])
        retriever = self.acme.as_retriever(search_type="similarity", search_kwargs={"k": 1}, tags=["a"], metadata={}, name="mine")
        self.assertEqual(len(retriever.invoke("query")), 1)

    def test_retriever_applies_a_filter_outside_search_kwargs(self) -> None:
        self.switch(PLAIN)
        retriever = self.all.as_retriever(filter={"owner": "acme"}, search_kwargs={"k": 2})
        for search in (retriever.invoke, lambda query: asyncio.run(retriever.ainvoke(query))):
            search("query")
            sent = json.loads(self.data.asked[-1].body)
            self.assertEqual((sent["filter"], sent["k"]), ({"owner": "acme"}, 2))
        self.assertRaisesRegex(TypeError, "only one", self.all.as_retriever, filter={"a": 1}, search_kwargs={"filter": {"b": 1}})

    def test_other_methods_name_the_way_to_select_a_tenant(self) -> None:
        calls = [
            lambda given: RuvectorStore.from_texts(["text"], EMBEDDING, client=self.user, **given),
            lambda given: self.all.as_retriever(search_kwargs=given).invoke("query"),
            lambda given: self.all.as_retriever(search_type="mmr").invoke("query", **given),
            lambda given: asyncio.run(self.all.asimilarity_search("query", **given)),
            lambda given: self.acme.similarity_search_with_relevance_scores("query", **given),
            lambda given: self.all.add_documents([Document("text")], **given),
            lambda given: self.all.delete(["a"], **given),
        ]
        for call in calls:
            for name in ("tenant", "namespace", "partition_names"):
                with self.refused(name):
                    call({name: "globex"})
        self.assertEqual(self.data.asked, [])

    def test_advice_for_deleting_all_documents_keeps_other_tenants(self) -> None:
        self.assertRaisesRegex(ConfigError, r"partition\('acme'\).delete_all", self.acme.delete)

    def test_relevance_needs_no_control_node_even_with_an_expired_map(self) -> None:
        self.user.refresh()
        self.control.asked.clear()
        # Any search starts a background reload of an expired map.
        with mock.patch.multiple(self.user._router, _is_fresh=lambda: False, _start_reload=lambda: None):
            self.assertEqual(self.relevance(), 0.75)
        self.assertEqual((len(self.control.asked), len(self.data.asked)), (0, 1))

    def test_relevance_uses_the_new_metric_right_after_a_switch(self) -> None:
        self.assertEqual(self.relevance(), 0.75)
        self.switch(DOT)
        self.assertEqual(self.relevance(), 0.5)
