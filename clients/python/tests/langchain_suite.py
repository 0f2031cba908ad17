"""LangChain's standard tests, which need pytest. test_langchain.py runs them, and provides an empty collection of 6 dimensions."""

from __future__ import annotations

import os
from typing import Iterator

import pytest
from langchain_tests.integration_tests.vectorstores import VectorStoreIntegrationTests

from ruvector_cluster import Client
from ruvector_cluster.langchain import RuvectorStore


class TestStandard(VectorStoreIntegrationTests):
    @pytest.fixture
    def vectorstore(self) -> Iterator[RuvectorStore]:
        collection = os.environ["SUITE_COLLECTION"]
        with Client(os.environ["SUITE_SEED"]) as client:
            client.vectors_in(collection).delete_all()
            yield RuvectorStore(client, self.get_embeddings(), collection=collection)
