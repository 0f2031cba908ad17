"""Partitions on a real cluster: both clients, the LangChain store, and the guide."""

from __future__ import annotations

import asyncio
import contextlib
import io
import re
from typing import Any, AsyncIterator

from langchain_core.documents import Document
from langchain_core.indexing import InMemoryRecordManager, index

from ruvector_cluster import AliasChange, AsyncClient, Client, CollectionChanged, ConfigError, Invalid, Point, Search, Unsupported, hashing
from ruvector_cluster.langchain import RuvectorStore
from support.cluster import REPOSITORY
from support.shared import SharedCluster
from support.waiting import DEADLINE_S, wait_for
from test_langchain import Angles

TENANTS = ("acme", "acm", "acme2", "äcme")


def ids(found: Any) -> list[str]:
    return [one.id for one in found]


class Tenants(SharedCluster):
    def fill(self, **config: Any) -> None:
        self.name = self.new_collection(partition_separator="/", **config)
        self.all = self.client.vectors_in(self.name)
        self.all.put_many(Point(f"{tenant}/{n}", [n, 0], {"n": n}) for tenant in TENANTS for n in range(3))

    def test_calls_cover_only_their_tenant(self) -> None:
        self.fill()
        self.assertRaises(Invalid, self.all.put, "no-partition", [0, 0])
        self.assertRaisesRegex(Unsupported, "not a sidecar", self.client.rows_in(self.name).put, "acme/1", 1)
        for name in TENANTS:
            tenant, own = self.all.partition(name), [f"{name}/{n}" for n in range(3)]
            (result,) = tenant.search_many([Search([0, 0], 99)])
            self.assertEqual((ids(result.hits), result.shards_searched), (own, 1))
            for found in (tenant.search([0, 0], 99), tenant.scroll(page_size=2), tenant.get_many(own).values(), map(tenant.get, own)):
                self.assertEqual(ids(found), own)
            self.assertEqual((tenant.update_all(set={"by": name}), self.all.count({"by": name})), (3, 3))
            tenant.delete(own[0])
            self.assertEqual((tenant.get(own[0]), tenant.count(), tenant.delete_where({"n": 1}), tenant.delete_all()), (None, 2, 1, 1))

    def test_spread_tenant_is_complete_with_an_old_and_a_new_map(self) -> None:
        self.fill(index="flat")
        self.client.follow()
        self.all.put_many(Point(f"acme/{n}", [n, 0]) for n in range(1_100))
        with Client(self.seed, timeout=DEADLINE_S, deadline=DEADLINE_S, max_map_age=600) as outdated:
            (route,) = outdated.partition_routes("acme", collection=self.name)
            wait_for("the primary's report", lambda: self.client.shard(route.shard).vectors >= 1_100)
            into = wait_for("the split to be accepted", lambda: self.client.split_shard(route.shard)).requested
            wait_for("the cut", lambda: len(self.client.partition_routes("acme", collection=self.name)) == 2)
            self.assertEqual(self.client.shard(into).spread, f"{hashing.hash_of_key('acme'):016x}")
            for client in (outdated, self.client):
                self.assertEqual([client.vectors_in(self.name).partition(name).count() for name in TENANTS], [1_100, 3, 3, 3])
        moved = sum(route.shard == into for route in self.client.routes(ids(self.all.scroll()), collection=self.name))
        wait_for("the nodes to agree with the client's routes", lambda: self.client.shard(into).vectors == moved)

    def test_alias_moves_between_both_kinds_of_collection(self) -> None:
        self.fill()
        plain, alias = self.new_collection(), self.new_name()
        self.client.change_aliases([AliasChange(alias, to=self.name)])
        with Client(self.seed, timeout=DEADLINE_S, deadline=DEADLINE_S, max_map_age=600) as outdated:
            acme = outdated.vectors_in(alias).partition("acme")
            self.assertEqual(acme.count(), 3)
            self.client.change_aliases([AliasChange(alias, self.name, plain)])
            self.assertRaises((Invalid, CollectionChanged), acme.delete_all)
            outdated.vectors_in(alias).put("no-partition", [0, 0])
            outdated.refresh()
            self.client.change_aliases([AliasChange(alias, plain, self.name)])
            self.assertEqual(acme.delete_all(), 3)
        self.client.change_aliases([AliasChange(alias, self.name)])

    def test_asyncio(self) -> None:
        async def points(*ids: str) -> AsyncIterator[Point]:
            for id in ids:
                yield Point(id, [9, 9])

        async def run() -> None:
            async with AsyncClient(self.seed, timeout=DEADLINE_S, deadline=DEADLINE_S) as client:
                acme = client.vectors_in(self.name).partition("acme")
                await acme.put_many(points("acme/3"))
                with self.assertRaisesRegex(ConfigError, r"points\[1\].*outside"):
                    await acme.put_many(points("acme/4", "acm/4"))
                self.assertEqual([point.id async for point in acme.scroll()], [f"acme/{n}" for n in range(4)])

        self.fill()
        asyncio.run(run())

    def test_langchain_stores_of_two_tenants_may_share_ids(self) -> None:
        where = {"client": self.client, "collection": self.new_name()}
        for name in ("", None, "a/b"):
            self.assertRaises(ConfigError, RuvectorStore.from_texts, ["0"], Angles(), partition=name, **where)
        one = RuvectorStore.from_texts(["0", "60"], Angles(), ids=["a", "ä2/a"], partition="ä", metric="cosine", **where)
        self.addCleanup(self.client.drop_collection, where["collection"], grace_ms=0, wait_ms=0)
        two = RuvectorStore.from_texts(["10"], Angles(), ids=["a"], partition="ä2", **where)
        scored = one.similarity_search_with_relevance_scores("0")
        self.assertEqual([(document.id, round(score, 3)) for document, score in scored], [("a", 1), ("ä2/a", 0.5)])
        self.assertEqual(ids(one.max_marginal_relevance_search("0", filter={"$id": "a"})), ["a"])
        self.assertRaises(TypeError, one.as_retriever, partition="ä2")
        self.assertRaisesRegex(TypeError, "partition=TENANT", RuvectorStore(embedding=Angles(), **where).as_retriever, tenant="ä2")
        self.assertRaises(TypeError, one.similarity_search, "0", partition="ä2")
        self.assertRaises(ConfigError, one.delete, "a")
        one.delete(filter={"$id": {"$nin": ["a"]}})
        self.assertEqual(ids(one.get_by_ids(["a", "ä2/a"])), ["a"])
        one.delete(["a"])
        records = InMemoryRecordManager("ä")
        for text in ("20", "30"):
            index([Document(text)], records, one, cleanup="full", key_encoder="sha256")
        self.assertEqual([[found.page_content for found in store.similarity_search("0")] for store in (one, two)], [["30"], ["10"]])

    def test_examples_of_the_guide_print_what_their_comments_say(self) -> None:
        name = self.new_collection(3, partition_separator="/")
        self.client.vectors_in(name).put("acme/doc-1", [1, 0, 0])
        page = (REPOSITORY / "docs" / "vector-node" / "tenants.md").read_text("utf-8")
        code = "".join(block.split("```")[0] for block in page.split("```python\n")[1:])
        seed, app = f"{self.seed!r}, timeout={DEADLINE_S}, deadline={DEADLINE_S}", dict[str, Any]()
        with contextlib.redirect_stdout(io.StringIO()) as printed:
            exec(code.replace('"127.0.0.1:7000"', seed).replace('"docs"', repr(name)), app)
        app["client"].close()
        self.assertEqual(printed.getvalue().splitlines(), re.findall("  # (.*)", code))
