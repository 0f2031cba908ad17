"""Collections and the guide to changing the embedding model, against real `vector-node` processes without `--dimensions`."""

from __future__ import annotations

import asyncio
import atexit
import contextlib
import io
import itertools
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Callable, Iterator

from ruvector_cluster import (
    AliasChange, AsyncClient, Client, CollectionChanged, CollectionFailed, Conflict, Hit, Invalid, NoCollection, NotFound, Placement,
    Point, Search,
)
from support.cluster import REPOSITORY, VectorCluster
from support.waiting import DEADLINE_S, wait_for
from test_retry import Scripted


class NamedCluster(VectorCluster):
    """Its data nodes hold only named collections. Each has the label `host` with its id."""

    def _data_args(self, name: str, addr: str) -> list[str]:
        args = super()._data_args(name, addr)
        at = args.index("--dimensions")
        return [*args[:at], "--label", f"host={name}", *args[at + 2 :]]

    def _is_healthy(self, client: Client) -> bool:
        health = client.health(wait_for="healthy", wait_ms=1_000)
        return health.status == "healthy" and health.healthy_nodes == len(self.data)

    def _balance(self) -> None:
        """There are no copies yet."""


@contextlib.contextmanager
def repeating(*calls: Callable[[], object]) -> Iterator[None]:
    """Repeats each call on its own thread until the block ends, and then raises the first error of any."""
    done = threading.Event()

    def repeat(call: Callable[[], object]) -> None:
        call()
        while not done.wait(0.005):
            call()

    with ThreadPoolExecutor(len(calls)) as pool:
        loops = [pool.submit(repeat, call) for call in calls]
        try:
            yield
        finally:
            done.set()
    for loop in loops:
        loop.result()


class Real(Scripted):
    @classmethod
    def setUpClass(cls) -> None:
        cls.cluster = NamedCluster()
        cls.addClassCleanup(cls.cluster.close)
        atexit.register(cls.cluster.close)
        cls.cluster.start()

    def setUp(self) -> None:
        self.admin = self.client(*self.cluster.seeds, timeout=5)
        # Its map is outdated for most of each test.
        self.user = self.client(*self.cluster.seeds, timeout=5, max_map_age=600)
        self.user.refresh()

    def test_collections_keep_their_own_points_and_dimensions(self) -> None:
        for name, dimensions in [("007", 2), ("wide", 20)]:
            self.assertEqual(self.admin.create_collection(name, {"dimensions": dimensions}).state, "active")
            vectors, one = self.user.vectors_in(name), [1.0] * dimensions
            vectors.put("a/b", one, {"in": name})
            self.assertEqual(vectors.put_many(Point(f"p{n}", [n + 2.0] * dimensions) for n in range(20)), 20)
            self.assertEqual((vectors.get("a/b"), vectors.get("missing")), (Point("a/b", tuple(one), {"in": name}), None))
            self.assertEqual(vectors.search(one, 1), (Hit("a/b", 0.0),))
            self.assertEqual(vectors.search_many([Search(one, 5, {"in": name})], consistency="stale")[0].hits, (Hit("a/b", 0.0),))
            self.assertEqual((vectors.info().dimensions, vectors.resolve().config), (dimensions, {"dimensions": dimensions}))
            vectors.delete("p0")
            self.assertEqual((vectors.delete_many(["p1"]), vectors.delete_where({"in": name}), vectors.count()), (1, 1, 18))
            self.assertEqual(list(vectors.scroll(page_size=5)), list(vectors.get_many(sorted(f"p{n}" for n in range(20))).values()))
        self.assertRaisesRegex(Invalid, "2 components", self.user.vectors_in("007").put, "a", [1.0])
        self.assertRaises(NoCollection, self.user.vectors_in("7").get, "a")
        self.assertRaises(NoCollection, self.user.vectors_in("7").delete_all)

    def test_bad_config_raises_its_cause_and_can_be_dropped(self) -> None:
        self.assertRaisesRegex(CollectionFailed, "dimensions", self.admin.create_collection, "bad", {"dimensions": 0})
        self.assertEqual(self.admin.drop_collection("bad", grace_ms=0).state, "dropped")
        self.assertRaises(NotFound, self.user.drop_collection, "bad")
        self.assertRaises(NotFound, self.admin.drop_collection, "bad")
        self.admin.create_collection("bad", {"dimensions": 1}, num_shards=1)

    def test_corrected_call_succeeds_after_a_mistyped_config(self) -> None:
        async def create(**config: Any) -> Any:
            async with AsyncClient(self.cluster.seeds, timeout=5) as client:
                return (await client.create_collection("typo", num_shards=1, exist_ok=True, **config)).config

        self.assertRaisesRegex(CollectionFailed, "`dimension`.*free again", self.admin.create_collection, "typo", {"dimension": 2})
        self.assertRaisesRegex(CollectionFailed, "cosine.*free again", asyncio.run, create(dimensions=2, metric="cosin"))
        self.assertEqual(asyncio.run(create(dimensions=2, metric="cosine")), {"dimensions": 2, "metric": "cosine"})

    def test_failed_collection_of_another_call_is_kept(self) -> None:
        failed = self.admin.create_collection("foreign", dimensions=0, wait_ms=0)
        self.assertRaisesRegex(CollectionFailed, "drop it", self.user.create_collection, "foreign", dimensions=0, exist_ok=True)
        self.assertEqual(self.admin.drop_collection("foreign", grace_ms=0).id, failed.id)

    def test_exist_ok_hides_no_difference(self) -> None:
        same: dict[str, Any] = {"dimensions": 2, "metric": "cosine", "partition_separator": "/"}
        settings: dict[str, Any] = {"num_shards": 1, "split_bytes": None, "placement": Placement({"host": ["d3", "d1"]})}
        created = self.admin.create_collection("once", exist_ok=True, **same, **settings)
        self.assertRaises(Conflict, self.admin.create_collection, "once", **same)
        for given in (settings, {}):
            self.assertEqual(self.admin.create_collection("once", exist_ok=True, **same, **given).id, created.id)
        for name, change in [
            ("config", {"dimensions": 3}),
            ("config", {"metric": None}),
            ("partition_separator", {"partition_separator": None}),
            ("num_shards", {"num_shards": 2}),
            ("placement", {"placement": Placement()}),
        ]:
            with self.assertRaisesRegex(Conflict, f"its {name} is"):
                self.admin.create_collection("once", exist_ok=True, **{**same, **change})

    def test_placement_and_settings_are_applied(self) -> None:
        self.assertRaises(Invalid, self.admin.create_collection, "placed", {"dimensions": 1}, placement=Placement({"host": ["d9"]}))
        self.admin.create_collection("placed", {"dimensions": 1}, placement=Placement(exclude={"host": ["d1"]}))
        self.assertEqual([{shard.primary, *shard.replicas} for shard in self.admin.shards(collection="placed")], [{"d2", "d3"}] * 2)
        changed = self.admin.patch_collection("placed", split_bytes=None, placement=Placement())
        self.assertEqual((changed.split_bytes, changed.placement), (None, Placement()))
        self.assertEqual((changed.split_auto, self.admin.patch_collection("placed", split_auto=True).split_auto), (False, True))

    def test_drop_can_be_undone_until_the_purge(self) -> None:
        first, vectors = self.admin.create_collection("reused", {"dimensions": 1}, num_shards=1), self.user.vectors_in("reused")
        vectors.put("a", [1])
        self.assertIsNotNone(self.admin.drop_collection("reused").purge_at)
        self.assertRaises(NoCollection, vectors.get, "a")
        self.assertIn(first.id, {one.id for one in self.admin.collections(dropped=True)} - {one.id for one in self.admin.collections()})
        self.admin.create_collection("reused", {"dimensions": 1}, num_shards=1)
        self.admin.undrop_collection(first.id, name="back")
        self.assertEqual((vectors.get("a"), self.user.vectors_in("back").get("a")), (None, Point("a", (1,))))
        self.admin.drop_collection("back", grace_ms=0)
        wait_for("the purge", lambda: first.id not in {one.id for one in self.admin.collections(dropped=True)})
        self.assertRaises(NotFound, self.admin.undrop_collection, first.id)

    def test_switch_under_load_fails_only_the_scroll(self) -> None:
        ids, live = [f"p{n}" for n in range(30)], self.user.vectors_in("live")
        for name, value in [("blue", 1.0), ("green", 2.0)]:
            self.admin.create_collection(name, {"dimensions": 1})
            self.admin.vectors_in(name).put_many(Point(id_, [value]) for id_ in ids)
        self.admin.change_aliases([AliasChange("live", to="blue")])
        cursor = live.scroll_page(page_size=5).next_cursor

        def read() -> None:
            self.assertIn({point.vector for point in live.get_many(ids).values()}, [{(1.0,)}, {(2.0,)}])

        with repeating(read, lambda: live.put_many([Point(f"w{n}", [9]) for n in range(30)])):
            for old, new in [("blue", "green"), ("green", "blue"), ("blue", "green")]:
                self.admin.change_aliases([AliasChange("live", old, new)])
                self.assertEqual(live.get("p0").vector, (1.0 if new == "blue" else 2.0,))
        self.assertRaises(CollectionChanged, live.scroll_page, cursor=cursor)
        self.assertRaises(Conflict, self.admin.change_aliases, [AliasChange("live", "blue", "green")])
        self.assertEqual(self.admin.vectors_in("live").resolve().name, "green")

    def test_watch_follows_the_split_of_a_new_collection(self) -> None:
        self.user.follow()
        keys, created = [f"k{n}" for n in range(50)], self.admin.create_collection("split", {"dimensions": 1}, num_shards=1)
        self.user.vectors_in("split").put_many(Point(key, [1]) for key in keys)
        wait_for("the split to be accepted", lambda: self.admin.split_shard(created.id))
        wait_for("the cut", lambda: len({route.shard for route in self.user.routes(keys, collection="split")}) == 2)
        shards = {shard.id: shard.collection for shard in self.admin.shards(collection="split")}
        self.assertEqual(shards, {self.user.shard_of(key, collection="split"): created.id for key in keys})
        self.assertEqual(list(self.user.vectors_in("split").get_many(keys)), keys)

    def test_asyncio(self) -> None:
        async def run() -> None:
            async with AsyncClient(self.cluster.seeds, timeout=5, deadline=DEADLINE_S) as client:
                await client.create_collection("async", {"dimensions": 1}, num_shards=1)
                await client.change_aliases([AliasChange("async-alias", to="async")])
                vectors = client.vectors_in("async-alias")
                await vectors.put("a", [1])
                self.assertEqual(((await vectors.resolve()).name, await vectors.count()), ("async", 1))
                self.assertIn("async", [one.name async for one in client.collections()])

        asyncio.run(run())

    def test_guide_changes_the_model_under_load(self) -> None:
        page = (REPOSITORY / "docs" / "vector-node" / "changing-models.md").read_text("utf-8").replace("127.0.0.1:7001", self.cluster.seeds[0])
        application, create, deploy, fill, switch, retire = (block.split("```")[0] for block in page.split("```python\n")[1:])
        app: dict[str, Any] = {}
        printed, serial = io.StringIO(), itertools.count()

        def run(*blocks: str) -> None:
            with contextlib.redirect_stdout(printed):
                for block in blocks:
                    exec(block, app)

        def search() -> None:
            self.assertEqual(app["search"]("a raft log", 1), ["raft"])

        def edit() -> None:
            n = next(serial)
            app["save"](f"note-{n % 5}", None if n % 3 == 0 else "z" * (1 + n % 7) + "y" * (n % 4))

        run(application)
        self.addCleanup(app["client"].close)
        with repeating(search, edit):
            run(create, deploy, fill, switch)
        new = app["client"].vectors_in("docs")
        expected = {id_: tuple(app["embed_v2"](text)) for id_, text in app["DOCUMENTS"].items()}
        self.assertEqual({point.id: point.vector for point in new.scroll()}, expected)
        with repeating(search):
            run(retire)
        self.assertEqual(printed.getvalue(), page.split("```text\n")[-1].split("```")[0])
