"""The LangChain vector store, on a real cluster."""

from __future__ import annotations

import asyncio
import math
import os
import re
import subprocess
import sys
from pathlib import Path
from typing import Any

import pandas as pd
from langchain_core.documents import Document
from langchain_core.embeddings import Embeddings
from langchain_core.indexing import InMemoryRecordManager, aindex

from ruvector_cluster import AsyncClient, ConfigError, NoCollection
from ruvector_cluster.langchain import RuvectorStore
from support.shared import SharedCluster


class Angles(Embeddings):
    """Embeds a number of degrees as the unit vector in that direction."""

    def embed_query(self, text: str) -> list[float]:
        angle = math.radians(float(text) if text.isdigit() else 0)
        return [math.cos(angle), math.sin(angle)]

    def embed_documents(self, texts: list[str]) -> list[list[float]]:
        return list(map(self.embed_query, texts))


def texts(documents: list[Document]) -> list[str]:
    return [document.page_content for document in documents]


class Store(SharedCluster):
    def store(self, *angles: int, **options: Any) -> RuvectorStore:
        self.name = self.new_name()
        self.addCleanup(self.client.drop_collection, self.name, grace_ms=0, wait_ms=0)
        metadatas = [{"angle": angle} for angle in angles]
        return RuvectorStore.from_texts(
            list(map(str, angles)), Angles(), metadatas, ids=angles, client=self.client, collection=self.name, batch_size=2, **options
        )

    def test_the_standard_suite_passes(self) -> None:
        suite = {"SUITE_SEED": self.seed, "SUITE_COLLECTION": self.new_collection(6, metric="cosine")}
        # The suite needs only one of the plugins that it installs.
        env = {**os.environ, **suite, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
        args = ["-q", "-p", "pytest_asyncio.plugin", "-p", "no:cacheprovider", "--asyncio-mode=auto", "--assert=plain"]
        path = Path(__file__).with_name("langchain_suite.py")
        done = subprocess.run([sys.executable, "-m", "pytest", *args, path], env=env, capture_output=True, text=True, timeout=300)
        passed = re.search(r"(\d+) passed", done.stdout)
        output = done.stdout + done.stderr
        self.assertTrue(done.returncode == 0 and passed and int(passed[1]) >= 25 and "skipped" not in output, output)

    def test_scores_and_relevance_of_each_metric(self) -> None:
        for metric, scores, relevances in [
            ("cosine", [0, 0.5, 2], [1, 0.5, 0]),
            ("dot", [-1, -0.5, 1], [1, 0.5, 0]),
            ("euclidean", [0, 1, 2], [1, 0.29289, 0]),
        ]:
            store = self.store(180, 0, 60, metric=metric)
            for found, expected in [
                (store.similarity_search_with_score("0"), scores),
                (store.similarity_search_with_relevance_scores("0"), relevances),
                (asyncio.run(store.asimilarity_search_with_relevance_scores("0")), relevances),
            ]:
                self.assertEqual([(one.id, round(score, 5)) for one, score in found], list(zip(["0", "60", "180"], expected)), metric)
            retriever = store.as_retriever(search_type="similarity_score_threshold", search_kwargs={"score_threshold": 0.2})
            self.assertEqual(texts(retriever.invoke("0")), ["0", "60"])
        custom = RuvectorStore(self.client, Angles(), collection=self.name, relevance_score_fn=lambda score: 1 - score / 4)
        self.assertAlmostEqual(custom.similarity_search_with_relevance_scores("0")[2][1], 0.5)

    def test_filters_and_diversity(self) -> None:
        store, wide = self.store(10, 12, 14, 320), {"angle": {"$gt": 12}}
        self.assertEqual(store.similarity_search("0", 1, filter=wide), [Document(id="14", page_content="14", metadata={"angle": 14})])
        self.assertEqual(texts(store.similarity_search_by_vector([1, 0], max_score=0.025)), ["10", "12"])
        self.assertEqual(texts(store.max_marginal_relevance_search("0", 2)), ["10", "320"])
        self.assertEqual(texts(store.max_marginal_relevance_search("0", 2, lambda_mult=1)), ["10", "12"])
        self.assertEqual(texts(asyncio.run(store.amax_marginal_relevance_search("0", 2, filter=wide))), ["14", "320"])
        self.assertEqual(store.max_marginal_relevance_search("0", filter={"angle": 1}), [])
        store.delete(filter=wide)
        self.assertEqual(texts(store.get_by_ids([320, 12, 10])), ["12", "10"])

    def test_an_existing_collection_keeps_its_metric_and_its_points(self) -> None:
        name = self.new_collection(metric="dot")
        self.client.vectors_in(name).put_many([{"id": 1, "vector": [1, 0], "body": "imported"}, {"id": 2, "vector": [0, 1]}])
        store = RuvectorStore.from_documents([Document("180")], Angles(), client=self.client, collection=name, text_key="body")
        with self.assertWarnsRegex(UserWarning, "lack the field 'body'"):
            found = [(one.page_content, one.metadata, score) for one, score in store.similarity_search_with_score("0")]
        self.assertEqual(found, [("imported", {}, -1), ("", {}, 0), ("180", {}, 1)])

    def test_a_wrong_text_key_is_an_error(self) -> None:
        self.store(0, text_key="body")
        store = RuvectorStore(self.client, Angles(), collection=self.name)
        for read in (store.similarity_search, store.max_marginal_relevance_search, lambda id: store.get_by_ids([id])):
            self.assertRaisesRegex(ConfigError, "`text_key`.*'body'", read, "0")
        store.add_texts(["90"])
        self.assertWarnsRegex(UserWarning, "`text_key`", store.similarity_search, "0", 1)

    def test_another_metric_than_the_collections_is_refused(self) -> None:
        options = {"client": self.client, "collection": self.new_collection()}
        self.assertRaisesRegex(ConfigError, "metric 'euclidean'", RuvectorStore.from_texts, ["1"], Angles(), metric="cosine", **options)
        self.assertEqual(texts(RuvectorStore.from_texts(["2"], Angles(), metric="l2", **options).similarity_search("0")), ["2"])

    def test_arguments_of_the_faiss_store(self) -> None:
        store, second = self.store(0, 60), {"angle": 60}
        self.assertEqual(texts(store.similarity_search("0", 1, second, fetch_k=1)), ["60"])
        self.assertEqual(texts(asyncio.run(store.asimilarity_search("0", 1, second))), ["60"])
        retriever = store.as_retriever(search_kwargs={"score_threshold": 0.5})
        self.assertRaisesRegex(TypeError, "similarity_score_threshold", retriever.invoke, "0")

    def test_columns_of_a_frame_are_added(self) -> None:
        store, frame = self.store(), pd.DataFrame({"id": [7, 8], "text": ["0", "90"], "fields": [{"a": 1}, None]})
        self.assertEqual(store.add_texts(frame["text"], frame["fields"], ids=frame["id"]), ["7", "8"])
        self.assertEqual(store.get_by_ids([7, 8]), [Document("0", id="7", metadata={"a": 1}), Document("90", id="8")])

    def test_the_indexing_api_works_with_an_asyncio_client(self) -> None:
        async def index(name: str) -> list[Document]:
            async with AsyncClient(self.seed) as client:
                store, records = RuvectorStore(client, Angles(), collection=name), InMemoryRecordManager("test")
                for angles in (["0", "10"], ["10", "20"]):
                    await aindex(list(map(Document, angles)), records, store, cleanup="full", key_encoder="sha256")
                return await store.asimilarity_search("0")

        self.assertEqual(texts(asyncio.run(index(self.new_collection()))), ["10", "20"])

    def test_doubtful_calls_change_nothing(self) -> None:
        store = self.store(0)
        for kind, call in [
            (ConfigError, store.delete),
            (ConfigError, lambda: store.delete(["0"], filter={"angle": 1})),
            (ConfigError, lambda: store.delete(filter={})),
            (TypeError, lambda: store.delete(["0"], namespace="other")),
            (TypeError, lambda: store.similarity_search("0", where={"angle": 1})),
            (ConfigError, lambda: store.add_texts(["1", "2"], ids=["1"])),
            (ConfigError, lambda: store.add_texts("12")),
            (ConfigError, lambda: store.add_texts(["1", "2"], ids="ab")),
            (ConfigError, lambda: store.add_texts(["1"], {"angle": 1})),
            (ConfigError, lambda: store.add_texts(["1", "2"], [{}, {"page_content": "x"}])),
            (NoCollection, lambda: RuvectorStore(self.client, Angles(), collection="misspelt").add_texts(["1"])),
        ]:
            self.assertRaises(kind, call)
        self.assertEqual(texts(store.similarity_search("0")), ["0"])
