"""Vector operations: against real `vector-node` processes, and against scripted nodes for rare responses."""

from __future__ import annotations

import array
import asyncio
import atexit
import contextlib
import io
import json
import re
import shutil
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor

import numpy as np

from ruvector_cluster import (
    AsyncClient, Client, ClientClosed, ConfigError, DataOutcomeUnknown, DataUnavailable, Hit, Invalid, NotFound, Point, Refused, Search,
    Snapshot,
)
from support.clock import VirtualClock
from support.cluster import REPOSITORY, Cluster, VectorCluster
from support.forking import Child
from support.scripted import HANG_UP, SILENCE, Asked, Reply, Script, problem
from support.waiting import DEADLINE_S, wait_for
from test_map import map_at
from test_retry import Scripted


class Real(Scripted):
    @classmethod
    def setUpClass(cls) -> None:
        cls.cluster = VectorCluster()
        cls.addClassCleanup(cls.cluster.close)
        atexit.register(cls.cluster.close)
        cls.cluster.start()

    def setUp(self) -> None:
        self.admin = self.client(*self.cluster.seeds, timeout=2, deadline=DEADLINE_S)
        self.user = self.client(*self.cluster.seeds, timeout=2, deadline=DEADLINE_S, max_map_age=600)
        self.vectors = self.user.vectors

    def test_put_get_search_delete(self) -> None:
        for id_ in ("plain", "a/b c?d#%2F+", "向量", "..", "x" * 512):
            self.vectors.put(id_, array.array("f", [-9, 0.5, 0]), {"tags": ["é"]})
            self.assertEqual(self.vectors.get(id_), Point(id_, (-9, 0.5, 0), {"tags": ["é"]}))
            self.assertEqual(self.vectors.search([-9, 0.5, 2], 1), (Hit(id_, 2.0),))
            self.assertEqual(self.vectors.get(id_, consistency="stale"), self.vectors.get(id_))
            self.assertEqual(self.vectors.search([-9, 0.5, 2], 1, consistency="stale"), (Hit(id_, 2.0),))
            self.vectors.delete(id_)
            self.assertIsNone(self.vectors.get(id_))
        self.assertRaisesRegex(Invalid, "3 components", self.vectors.put, "a", [1])
        self.assertIsNone(Child(lambda: self.vectors.get("plain")).answer())

    def test_batches_span_shards_and_the_last_point_of_an_id_wins(self) -> None:
        self.assertEqual(self.vectors.put_many(Point(f"p{n % 50}", [n, 9, 9]) for n in range(10_050)), 10_050)
        ids = [f"p{n}" for n in range(50)]
        self.assertEqual([self.vectors.get(id_).vector[0] for id_ in ids], list(range(10_000, 10_050)))
        self.assertEqual(self.vectors.delete_many(ids), 50)
        self.assertEqual({self.vectors.get(id_) for id_ in ids}, {None})
        self.assertEqual(self.vectors.put_many([]), 0)

    def test_wrong_dimensions_report_the_point_and_the_progress(self) -> None:
        ids = [f"doc-{n}" for n in range(1_100)]
        self.addCleanup(self.vectors.delete_many, ids)
        with self.assertRaisesRegex(Invalid, r"points\[1050\] \(id .doc-1050.\): the vector must have 3 components") as caught:
            self.vectors.put_many(Point(id_, [99] * (2 if id_ == "doc-1050" else 3)) for id_ in ids)
        found, batch = {hit.id for hit in self.vectors.search([99] * 3, 2_000) if hit.score == 0}, caught.exception.batch
        self.assertEqual((len(found), found), (batch.done, set(ids) - set(batch.not_done)))

    def test_filtered_calls_see_only_matching_points(self) -> None:
        ids, rows = [f"f{n:02}" for n in range(40)], np.arange(120.0).reshape(40, 3)
        metadata, odd = [{"n": n, "is_odd": n % 2 == 1} for n in range(40)], {"is_odd": True}
        self.assertEqual(self.vectors.put_array(ids, rows, metadata), 40)
        points = [Point(id_, tuple(row), fields) for id_, row, fields in zip(ids, rows.tolist(), metadata)]
        (hit,) = self.vectors.search(rows[0], 1, filter=odd, with_metadata=True, with_vector=True, exact=True, ef=8)
        self.assertEqual(Point(hit.id, hit.vector, hit.metadata), points[1])
        results = self.vectors.search_many([Search(rows[0], 2, odd), Search(rows[0], 1, {"n": {"$gte": 38}})])
        self.assertEqual([[hit.id for hit in result.hits] for result in results], [["f01", "f03"], ["f38"]])
        self.assertEqual(self.vectors.get_many(["f02", "missing", "f01"]), {"f02": points[2], "f01": points[1]})
        self.assertEqual(list(self.vectors.scroll(odd, page_size=7)), points[1::2])
        self.assertEqual(self.vectors.scroll_page(odd, with_metadata=False, with_vector=False, page_size=1).points, (Point("f01", ()),))
        self.assertRaisesRegex(Invalid, r"\$near", self.vectors.count, {"n": {"$near": 1}})
        self.assertEqual(self.vectors.delete_where(odd, dry_run=True), 20)
        self.assertEqual([self.vectors.count(odd), self.vectors.delete_where(odd), self.vectors.count(odd)], [20, 20, 0])
        self.assertEqual(self.vectors.count(), self.vectors.delete_all())
        self.assertEqual(list(self.vectors.scroll()), [])
        info = self.vectors.info("d2")
        self.assertEqual((info.node, info.dimensions, info.metric, info.index), ("d2", 3, "euclidean", "flat"))

    def test_bad_row_of_an_array_is_named(self) -> None:
        for row, why in [([1, 1e39, 1], r"vector\[1\] is beyond"), ([1, 1], "the vector must have 3 components")]:
            with self.assertRaisesRegex(Invalid, rf"points\[0\] \(id .bad.\): {why}.*nothing was written"):
                self.vectors.put_array(["bad"], np.array([row]))

    def test_complex_array_is_rejected(self) -> None:
        self.assertRaisesRegex(ConfigError, "complex", self.vectors.search, np.ones(3) * 1j, 1)
        self.assertRaisesRegex(ConfigError, "complex", self.vectors.put_array, ["a"], np.ones((1, 3)) * 1j)

    def test_partial_search_lists_a_shard_without_a_live_copy(self) -> None:
        self.addCleanup(self.cluster.wait_until_healthy)
        self.assertEqual(self.vectors.search_partial([0, 0, 0], 1).shards_missing, ())
        for name in self.admin.shard(0).in_sync:
            self.cluster.data[name].kill()
            self.addCleanup(self.cluster.data[name].start)
        self.assertIn(0, self.vectors.search_partial([0, 0, 0], 1).shards_missing)

    def test_no_call_fails_across_a_migration_and_a_failover(self) -> None:
        shard, done, written = self.user.shard_of("w0"), threading.Event(), []

        async def work() -> None:
            async with AsyncClient(self.cluster.seeds, deadline=DEADLINE_S) as other:
                while not done.is_set():
                    point = Point(f"w{len(written)}", (len(written), 50, 50))
                    await asyncio.to_thread(self.vectors.put_many, [point, Point("w0", (0, 50, 50))])
                    found, hits = await asyncio.gather(other.vectors.get(point.id), other.vectors.search(point.vector, 1))
                    self.assertEqual((found, len(hits)), (point, 1))
                    written.append(point)

        def outsider() -> str:
            return min(set(self.cluster.data) - set(self.admin.shard(shard).in_sync))

        with ThreadPoolExecutor() as threads:
            working = threads.submit(asyncio.run, work())
            try:
                moved = wait_for("a migration", lambda: self.admin.migrate(shard, outsider()))
                self.assertEqual(self.admin.migration(moved.id, wait_ms=25_000).phase, "done")
                wait_for("the user's map to follow", lambda: self.user.route("w0").epoch == self.admin.shard(shard).epoch)
                primary, before = self.cluster.data[self.admin.shard(shard).primary], len(written)
                primary.kill()
                self.addCleanup(self.cluster.wait_until_healthy)
                self.addCleanup(primary.start)
                wait_for("more writes", lambda: len(written) > before + 20 or working.done())
            finally:
                done.set()
            working.result()
        self.assertEqual([self.vectors.get(point.id) for point in written], written)

    def test_a_data_node_serves_as_the_seed(self) -> None:
        addr = self.admin.node("d1").addr
        self.assertEqual(self.client(addr).health().total_nodes, 3)
        self.assertEqual(self.client(addr).route("k").shard, self.admin.shard_of("k"))
        self.assertIsNone(self.client(addr).vectors.get("never written"))
        self.assertGreater(self.client(addr).resume(), 0)
        with self.client(addr).watch() as watch:
            self.assertIsInstance(next(watch), Snapshot)
        self.assertRaisesRegex(NotFound, "d99", self.client(addr).node, "d99")

    def test_the_examples_of_the_readme_work(self) -> None:
        blocks = (REPOSITORY / "clients" / "python" / "README.md").read_text("utf-8").split("```python\n")
        # tests/sidecar/test_check.py runs the sidecar's example, test_attach.py that of an attached server, and test_cluster.py the watch.
        tested_elsewhere = ("from ruvector_cluster.sidecar ", "from ruvector_cluster.attach ", "from ruvector_cluster import Changes")
        for block in (block for block in blocks[1:] if not block.startswith(tested_elsewhere)):
            code, printed = block.split("```")[0], io.StringIO()
            self.assertIn("127.0.0.1:7000", code)
            with contextlib.redirect_stdout(printed):
                exec(code.replace("127.0.0.1:7000", self.cluster.seeds[0]), {})
            hit = "Hit(id='acme/a'" if "partition" in code else "Hit(id='a'"
            self.assertIn("page_content='Raft" if "langchain" in code else hit, printed.getvalue())


class OneCopy(VectorCluster):
    def __init__(self) -> None:
        Cluster.__init__(self, control=1, data=1, num_shards=1)

    def _control_args(self, name: str, addr: str) -> list[str]:
        args = super()._control_args(name, addr)
        args[args.index("--replication-factor") + 1] = "1"
        return args


class Wiped(Scripted):
    def test_a_node_that_lost_the_last_copy_names_the_option_that_lets_it_start(self) -> None:
        cluster = OneCopy()
        self.addCleanup(cluster.close)
        cluster.start()
        node, admin = cluster.data["d1"], self.client(*cluster.seeds)
        node.kill()
        shutil.rmtree(node.args[node.args.index("--data-dir") + 1])
        refused = subprocess.run(node.args, capture_output=True, text=True, timeout=DEADLINE_S)
        (option,) = re.findall(r"once with (--[a-z-]+)", refused.stderr)
        node.args.append(option)
        node.start()
        wait_for("the new store", lambda: list(admin.events(kind="store_replaced")))


def accept(asked: Asked) -> Reply:
    return Reply(200, {"written": len(json.loads(asked.body)["points"])})


class Rare(Scripted):
    def on(self, primary: Script, other: Script, *later: str, **options: float) -> Client:
        self.data = {"d1": self.node(primary), "d2": self.node(other)}
        nodes = {name: {"addr": node.addr, "status": "alive"} for name, node in self.data.items()}
        control = self.node(self.in_turn(Reply(200, map_at(7, nodes=nodes)), *later))
        return self.client(control.addr, **options)

    def test_unresponsive_control_nodes_leave_time_for_the_request(self) -> None:
        client = self.on(accept, accept, SILENCE, max_map_age=1e-9, timeout=2, deadline=2)
        client.refresh()
        client.vectors.put("a", [1])

    def test_request_fails_over_from_the_primary(self) -> None:
        for failure in (HANG_UP, SILENCE, problem(421, "misdirected"), problem(504, "outcome_unknown")):
            self.on(self.in_turn(failure), accept, timeout=1).vectors.put("a", [1])
            for name, node in self.data.items():
                self.assertEqual([node.asked[0].headers[header] for header in ("x-node-id", "x-cluster-id")], [name, "c"])

    def test_errors_say_whether_something_may_be_written(self) -> None:
        VirtualClock(self)
        dead = self.in_turn(HANG_UP)
        vectors = self.on(dead, dead).vectors
        self.assertRaisesRegex(DataOutcomeUnknown, "d1 at", vectors.delete, "a")
        self.assertRaisesRegex(DataUnavailable, "no data node", vectors.search, [1], 1)
        full = problem(429, "overloaded", retry_after="5")
        vectors = self.on(self.in_turn(Reply(200, {"deleted": 1_000}), full), self.in_turn(full)).vectors
        self.assertRaises(DataOutcomeUnknown, vectors.delete_many, map(str, range(1_001)))
        self.assertRaises(DataUnavailable, vectors.delete, "a")

    def test_damage_and_an_unknown_path_are_raised_at_once(self) -> None:
        for refusal in (problem(500, "damaged"), problem(404, "not_found")):
            self.assertRaises(Refused, self.on(self.in_turn(refusal), accept).vectors.get, "a")

    def test_large_points_make_short_batches(self) -> None:
        self.on(accept, accept).vectors.put_many([Point("a", [1], {"text": "x" * 1_500_000})] * 3)
        self.assertEqual([accept(asked).body["written"] for asked in self.data["d1"].asked], [2, 1])

    def test_bad_arguments_and_a_closed_client_send_nothing(self) -> None:
        client = self.on(accept, accept)
        bad = [Point(id_, [1]) for id_ in ("", "é" * 257, "\ud800", 1.0, True, np.True_, None, b"a")]
        bad += [Point("a", vector) for vector in ("12", None, [[1]], [float("nan")])]
        for point in [*bad, Point("a", [1], [1]), Point("a", [1], {"a": object()}), ("a", [1])]:
            self.assertRaises(ConfigError, client.vectors.put_many, [Point("good", [1]), point])
        self.assertRaises(ConfigError, client.vectors.delete_many, "abc")
        client.refresh()
        client.close()
        self.assertRaises(ClientClosed, client.vectors.get, "a")
        self.assertEqual(self.data["d1"].asked, [])
