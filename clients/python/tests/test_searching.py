"""Searches, filters, scrolling and deletes by filter, against scripted data nodes. test_vectors.py runs them on real ones."""

from __future__ import annotations

import asyncio
import json
from typing import Any, Callable
from unittest import mock

import numpy as np

from ruvector_cluster import (
    AsyncClient, BadAnswer, ConfigError, DataLost, DataOutcomeUnknown, Hit, Invalid, NodeInfo, Page, Point, Search, SearchResult,
    Unsupported,
)
from support.clock import VirtualClock
from support.scripted import HANG_UP, SILENCE, Asked, Reply, Script, problem
from test_map import map_at
from test_retry import Scripted

INFO = {"version": "1.0.0", "dimensions": 3, "metric": "cosine", "index": "hnsw", "indexed": 7, "index_backlog": 2}
FOUND = {"results": [{"id": "a", "score": 0.5}], "shards_searched": 4}


def new_node(script: Script) -> Script:
    return lambda asked: Reply(200, INFO) if asked.target == "/v1/info" else script(asked)


def other_program(_: Asked) -> Reply:
    return problem(404, "not_found")


def first_by_id() -> Any:
    """Makes the client try the nodes in the order of their ids."""
    return mock.patch("random.Random.choice", lambda _, nodes: min(nodes, key=lambda node: node.id))


class DataNodes(Scripted):
    def on(self, *scripts: Script, **options: float) -> Any:
        """Returns the `vectors` of a client. The data nodes are d1 and on, and each is the primary of one shard."""
        self.data = {f"d{n}": self.node(script) for n, script in enumerate(scripts, 1)}
        nodes = {name: {"addr": node.addr, "status": "alive"} for name, node in self.data.items()}
        shards = [{"epoch": 1, "primary": name, "replicas": [], "in_sync": [name]} for name in nodes]
        self.seed = self.node(lambda _: Reply(200, map_at(7, nodes=nodes, shards=shards, num_shards=len(shards)))).addr
        return self.client(self.seed, **options).vectors

    def bodies(self, node: str = "d1") -> list[Any]:
        return [json.loads(asked.body) for asked in self.data[node].asked if asked.body]


class Searches(DataNodes):
    def test_options_are_sent_and_hits_are_decoded(self) -> None:
        hit = {"id": "a", "score": 1, "metadata": {"n": 1}, "vector": [1, 0.5]}
        vectors = self.on(lambda _: Reply(200, {**FOUND, "results": [hit]}))
        options = {"with_metadata": True, "with_vector": True, "exact": True, "ef": 9, "consistency": "stale"}
        hits = vectors.search([1], 2, filter={"n": {"$in": np.arange(2)}}, **options)
        self.assertEqual(hits, (Hit("a", 1, metadata={"n": 1}, vector=(1, 0.5)),))
        sent = {"vector": [1], "k": 2, "with": ["metadata", "vector"], "exact": True, "ef": 9, "filter": {"n": {"$in": [0, 1]}}}
        self.assertEqual(self.bodies(), [sent])
        self.assertEqual(self.data["d1"].asked[0].target, "/v1/search?consistency=stale")
        self.assertEqual((Hit("a", 1, {"new": 1}).extra, hash(hits[0])), ({"new": 1}, hash(Hit("a", 1))))

    def test_node_of_another_program_is_reported(self) -> None:
        vectors = self.on(other_program)
        for call in [
            lambda: vectors.search([1], 1, filter={"tenant": "a"}),
            lambda: vectors.search([1], 1, with_metadata=True),
            lambda: vectors.search_partial([1], 1),
            lambda: vectors.search_many([Search([1], 1)]),
            lambda: vectors.get_many(["a"]),
            lambda: vectors.delete_where({"tenant": "a"}),
            vectors.delete_all, vectors.count, vectors.scroll_page, vectors.info,
        ]:
            self.assertRaisesRegex(Unsupported, "d1 is not a vector-node", call)

    def test_501_is_final(self) -> None:
        vectors = self.on(lambda _: problem(501, "unsupported"), lambda _: Reply(200, {"count": 5}))
        with first_by_id():
            self.assertRaisesRegex(Unsupported, "for a test", vectors.count)
        self.assertEqual([len(node.asked) for node in self.data.values()], [1, 0])

    def test_partial_search_skips_a_silent_node_and_reports_missing_shards(self) -> None:
        partial = new_node(lambda _: Reply(200, {"searches": [{**FOUND, "shards_missing": [0, 3]}]}))
        vectors = self.on(lambda _: SILENCE, partial)
        with first_by_id():
            self.assertEqual(vectors.search_partial([1], 1), SearchResult((Hit("a", 0.5),), 4, (0, 3)))
        self.assertIs(self.bodies("d2")[0]["partial"], True)

    def test_searches_are_split_by_the_limits_of_a_request(self) -> None:
        def echo(asked: Asked) -> Reply:
            searches = json.loads(asked.body)["searches"]
            return Reply(200, {"searches": [{"results": [], "shards_searched": search["k"]} for search in searches]})

        vectors, ks = self.on(new_node(echo)), [*range(101), 6_000, 6_000]
        self.assertEqual([result.shards_searched for result in vectors.search_many(Search([1], k) for k in ks)], ks)
        self.assertEqual([len(body["searches"]) for body in self.bodies()], [100, 2, 1])
        self.assertEqual(vectors.search_many([]), ())

    def test_errors_name_the_search(self) -> None:
        refusal = problem(422, "invalid", refused_field="searches", refused_index=0, cause="too long")
        replies = [Reply(200, {"searches": [FOUND] * 100}), refusal, refusal, Reply(200, {"searches": []})]
        vectors = self.on(new_node(self.in_turn(*replies)))
        self.assertRaisesRegex(Invalid, r"searches\[100\]: too long", vectors.search_many, [Search([1], 1)] * 101)
        self.assertRaisesRegex(Invalid, "invalid: too long", vectors.search_partial, [1], 1)
        self.assertRaises(BadAnswer, vectors.search_many, [Search([1], 1)])
        self.assertRaisesRegex(ConfigError, r"searches\[1\]: k is -1", vectors.search_many, [Search([1], 1), Search([1], -1)])

    def test_bad_arguments_send_nothing(self) -> None:
        vectors = self.on(other_program)
        for call in [
            lambda: vectors.search([1], 1, filter="year > 1"),
            lambda: vectors.count({"year": float("nan")}),
            lambda: vectors.search_many([[1]]),
            lambda: vectors.get_many("abc"),
            lambda: vectors.scroll(page_size=0),
            lambda: vectors.delete_where({}),
            lambda: vectors.delete_where(None),
            lambda: vectors.delete_all(deadline=0),
            lambda: vectors.info("d9"),
        ]:
            self.assertRaises(ConfigError, call)
        self.assertEqual(self.data["d1"].asked, [])


class Points(DataNodes):
    def test_get_many_splits_a_response_that_is_too_large(self) -> None:
        def get(asked: Asked) -> Reply:
            ids = json.loads(asked.body)["ids"]
            return problem(413, "too_large") if len(ids) > 2 else Reply(200, {"points": [{"id": id} for id in ids if id != "b"]})

        found = self.on(get).get_many("e d e c b a".split(), with_vector=False)
        self.assertEqual(list(found.items()), [(id, Point(id, ())) for id in "edca"])
        self.assertEqual(self.bodies()[0], {"ids": list("edcba"), "with": ["metadata"]})

    def test_scroll_follows_the_cursor_past_short_and_empty_pages(self) -> None:
        def page(asked: Asked) -> Reply:
            ids, cursor = {None: ("a", "1"), "1": ("", "2"), "2": ("bc", None)}[json.loads(asked.body).get("cursor")]
            return Reply(200, {"points": [{"id": id, "vector": [1.0]} for id in ids], "next_cursor": cursor})

        async def scrolled() -> list[str]:
            async with AsyncClient(self.seed) as client:
                return [point.id async for point in client.vectors.scroll(page_size=2)]

        vectors = self.on(new_node(page))
        points = vectors.scroll({"n": 1}, with_metadata=False, page_size=2)
        self.assertEqual((next(points), self.bodies()), (Point("a", (1,)), [{"limit": 2, "with": ["vector"], "filter": {"n": 1}}]))
        self.assertEqual([point.id for point in points], ["b", "c"])
        self.assertEqual(vectors.scroll_page(cursor="1"), Page((), "2"))
        self.assertEqual(asyncio.run(scrolled()), ["a", "b", "c"])

    def test_call_that_skips_a_lost_point_raises_unless_it_is_partial(self) -> None:
        found = {**FOUND, "lost": ["b"]}
        body = {**found, "searches": [found], "count": 1, "points": [], "next_cursor": None, "deleted": 1, "updated": 1}
        vectors = self.on(new_node(lambda _: Reply(200, body)))
        calls: list[Callable[[], object]] = [
            lambda: vectors.search([1], 1),
            lambda: vectors.search([1], 1, filter={"n": 1}),
            lambda: vectors.search_many([Search([1], 1)]),
            vectors.count,
            lambda: list(vectors.scroll()),
            lambda: vectors.delete_where({"n": 1}),
            lambda: vectors.update_where({"n": 1}, replace=None),
        ]
        for call in calls:
            with self.assertRaises(DataLost) as raised:
                call()
            self.assertEqual(raised.exception.ids, ("b",))
        self.assertEqual(vectors.search_partial([1], 1).lost, ("b",))
        self.assertEqual(vectors.scroll_page().lost, ("b",))
        self.assertEqual(vectors.count(partial=True), 1)
        self.assertEqual(list(vectors.scroll(partial=True)), [])

    def test_delete_by_filter_outlasts_the_deadline_of_the_client(self) -> None:
        def slow(_: Asked) -> Reply:
            clock.advance(600)
            return Reply(200, b'{"deleted": 9}'.ljust(200_000))

        clock, vectors = VirtualClock(self), self.on(new_node(slow))
        self.assertEqual((vectors.delete_where({"n": 1}), vectors.delete_all()), (9, 9))
        self.assertEqual(self.bodies(), [{"filter": {"n": 1}}, {"all": True}])
        self.assertRaises(DataOutcomeUnknown, vectors.delete_all, deadline=300)

    def test_dry_run_is_sent_in_the_body(self) -> None:
        vectors = self.on(new_node(lambda _: problem(422, "invalid")))
        self.assertRaises(Invalid, vectors.delete_where, {"n": 1}, dry_run=True)
        self.assertRaises(Invalid, vectors.delete_all, dry_run=True)
        self.assertEqual(self.bodies(), [{"filter": {"n": 1}, "dry_run": True}, {"all": True, "dry_run": True}])

    def test_failing_delete_by_filter_is_retried_only_for_the_deadline_of_the_client(self) -> None:
        clock = VirtualClock(self)
        self.assertRaises(DataOutcomeUnknown, self.on(new_node(lambda _: HANG_UP), deadline=15).delete_all)
        self.assertTrue(10 < clock.elapsed_s <= 15, clock.elapsed_s)

    def test_info_has_quantization_and_instructions_if_the_node_sends_them(self) -> None:
        vectors = self.on(new_node(other_program), lambda _: Reply(200, {**INFO, "quantization": "i8", "instructions": "avx2"}))
        old, new = vectors.info("d1"), vectors.info("d2")
        self.assertEqual([(one.quantization, one.instructions, one.extra) for one in (old, new)], [(None, None, {}), ("i8", "avx2", {})])
        positional = NodeInfo("1.0.0", 3, "cosine", "hnsw", 7, 2, "d2", {"unknown": 1})
        self.assertEqual((positional, positional.extra), (new, {"unknown": 1}))

    def test_info_comes_from_the_named_node(self) -> None:
        vectors = self.on(other_program, new_node(other_program))
        self.assertEqual(vectors.info("d2"), NodeInfo(**INFO, node="d2"))
        self.assertRaises(Unsupported, vectors.info, "d1")
