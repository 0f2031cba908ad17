"""How the LangChain store selects a tenant, against scripted nodes."""

from __future__ import annotations

import asyncio
import warnings
from typing import Any
from unittest import mock

from langchain_core.documents import Document
from langchain_core.embeddings import DeterministicFakeEmbedding
from langchain_core.runnables import ConfigurableField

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
        return Reply(200, {"searches": [{"results": [hit], "shards_searched": 1}]}, {"X-Collection-Id": str(self.target)})

    def switch(self, target: int) -> None:
        self.target, self.revision = target, self.revision + 1

    def refused(self, name: str) -> Any:
        return self.assertRaisesRegex(TypeError, f"'{name}'.*partition=TENANT")

    def relevance(self) -> float:
        return self.acme.similarity_search_with_relevance_scores("query")[0][1]

    def test_retriever_of_a_partitioned_collection_refuses_unknown_arguments(self) -> None:
        self.user.refresh()
        for store in (self.all, self.acme):
            for name in ("tenant", "namespace", "partition", "user_id", "filter"):
                with self.refused(name):
                    store.as_retriever(**{name: "globex"})
            retriever = store.as_retriever(search_type="similarity", search_kwargs={"k": 1}, tags=["a"], metadata={}, name="mine")
            self.assertEqual(len(retriever.invoke("query")), 1)

    def test_retriever_made_before_the_map_is_loaded_refuses_each_search(self) -> None:
        with self.assertWarns(UserWarning):
            retriever = self.all.as_retriever(tenant="globex")
        self.assertEqual(self.control.asked, [])
        configured = retriever.configurable_fields(search_kwargs=ConfigurableField("options")).with_config(options={"k": 1})
        for search in (retriever.invoke, configured.invoke, lambda query: asyncio.run(retriever.ainvoke(query))):
            with self.refused("tenant"):
                search("query")

    def test_retriever_of_a_plain_collection_ignores_unknown_arguments_as_released(self) -> None:
        self.switch(PLAIN)
        for store in (self.all, RuvectorStore(self.user, EMBEDDING)):
            for name, warned in [("namespace", 1), ("partition", 1), ("k", 0)]:
                with warnings.catch_warnings(record=True) as caught:
                    warnings.simplefilter("always")
                    retriever = store.as_retriever(**{name: 1})
                self.assertEqual((len(caught), retriever.get_name(), retriever.vectorstore), (warned, "VectorStoreRetriever", store))
                self.assertEqual(len(retriever.invoke("query")), 1)
                self.assertEqual(len(asyncio.run(retriever.ainvoke("query"))), 1)

    def test_retriever_refuses_once_its_alias_has_partitions(self) -> None:
        self.switch(PLAIN)
        retriever = self.all.as_retriever(user_id="globex")
        retriever.invoke("query")
        self.switch(COSINE)
        self.user.refresh()
        with self.refused("user_id"):
            retriever.invoke("query")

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
