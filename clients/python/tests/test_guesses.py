"""What users of other vector databases try first."""

from __future__ import annotations

import asyncio
import inspect
import unittest
from typing import Any

import ruvector_cluster
from ruvector_cluster import AsyncClient, Client, Collection, Vectors, guesses
from ruvector_cluster.decode import decode
from support.cluster import REPOSITORY
from test_collections import collection

#: No test connects to it.
SEED = "127.0.0.1:1"


class Guesses(unittest.TestCase):
    def test_version_is_that_of_the_package(self) -> None:
        project = (REPOSITORY / "clients" / "python" / "pyproject.toml").read_text("utf-8")
        self.assertIn(f'\nversion = "{ruvector_cluster.__version__}"\n', project)

    def test_guessed_call_names_the_right_one(self) -> None:
        blocking, mirror = Client(SEED), AsyncClient(SEED)
        self.addCleanup(blocking.close)
        self.addCleanup(lambda: asyncio.run(mirror.close()))
        for client in (blocking, mirror):
            self.assertRaisesRegex(AttributeError, "exist_ok=True", getattr, client, "get_or_create_collection")
            self.assertRaisesRegex(AttributeError, r"vectors_in\(name\).put_many", getattr, client, "upsert")
            self.assertRaisesRegex(AttributeError, "use search", getattr, client.vectors, "query")
            self.assertRaisesRegex(AttributeError, "no attribute 'other'$", getattr, client, "other")
        self.assertRaisesRegex(AttributeError, "vectors_in", getattr, decode(Collection, collection(4, "docs")), "add")

    def test_guessed_argument_names_the_right_one(self) -> None:
        for kind in (Client, AsyncClient):
            self.assertRaisesRegex(TypeError, "'host': use seeds", kind, host="localhost", port=7000)
        client: Any
        with Client(SEED) as client:
            self.assertRaisesRegex(TypeError, "'limit': use k", client.vectors.search, [1.0], limit=3)
            self.assertRaisesRegex(TypeError, "use dimensions", client.create_collection, "docs", vectors_config={})

    def test_no_guess_shadows_a_real_argument(self) -> None:
        for method, guessed in [
            (Client.__init__, guesses.CLIENT_ARGUMENTS),
            (Client.create_collection, guesses.CREATE_ARGUMENTS),
            (Vectors.search, guesses.SEARCH_ARGUMENTS),
            (Vectors.search_partial, guesses.SEARCH_ARGUMENTS),
        ]:
            self.assertEqual(set(inspect.signature(method).parameters) & set(guessed), set())
