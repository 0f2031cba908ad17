"""A request with `partition` needs only that partition's shards, and never shows another one's key, whatever the program does."""

from __future__ import annotations

from typing import Any

from ruvector_cluster import AliasChange
from sidecars import Api, SidecarCluster, SidecarTest, write_request
from support.waiting import wait_for

#: Names that are prefixes of each other, and that sort on both sides of `a/`.
TENANTS = ("a", "a.", "a0", "ab", "A", "é🙂")
ROWS = {f"{tenant}/{rest}": 1 for tenant in TENANTS for rest in ("", "1", "a/2", "\U0010ffff")}


def only(tenant: str, rows: dict[str, int] = ROWS) -> dict[str, int]:
    return {key: value for key, value in rows.items() if key.startswith(f"{tenant}/")}


class Partitions(SidecarTest):
    @classmethod
    def new_cluster(cls) -> SidecarCluster:
        return SidecarCluster(nodes=2, num_shards=1)

    def create(self, name: str, rows: dict[str, int] = ROWS, num_shards: int = 1) -> tuple[list[Api], int]:
        created = self.cluster.client.create_collection(name, {}, num_shards=num_shards, partition_separator="/")
        apis = [sidecar.api.of(name) for sidecar in self.cluster.sidecars.values()]
        apis[0].write_with_retries(rows)
        return apis, created.id

    def test_each_route_stays_in_the_partition(self) -> None:
        apis, _ = self.create("routes", num_shards=2)
        for api in apis:
            self.assertEqual(api.call("GET", "info")["partition_separator"], "/")
            self.assertEqual((api.rows(), api.indexed(), api.get("a/a/2")), (ROWS, ROWS, 1))
            for tenant in (*TENANTS, "unknown"):
                self.assertEqual(api.rows(partition=tenant, limit=1), only(tenant))
                for path in ("query", "query?consistency=stale"):
                    [hits] = api.call("POST", path, {"query": {}, "partition": tenant})["results"]
                    self.assertEqual({hit["key"] for hit in hits}, set(only(tenant)))
        self.assertEqual(api.call("POST", "delete", {"partition": "a", "keys": []}), {"deleted": 0})
        self.assertEqual(api.call("POST", "delete", {"partition": "a"}), {"deleted": 4})
        self.assertEqual(api.call("POST", "delete", {"partition": "a"}), {"deleted": 0})
        self.assertEqual(set(api.indexed()), set(ROWS) - set(only("a")))

    def test_bad_requests_change_nothing(self) -> None:
        (api, _), shard = self.create("bad")
        cursor = api.call("POST", "scroll", {"partition": "a", "limit": 1})["next_cursor"]
        requests: list[tuple[str, Any, int]] = [
            ("rows", write_request({"/1": 2}), 422), ("rows", {**write_request({"ab/1": 2}), "partition": "a"}, 422),
            ("delete", {"partition": ""}, 422), ("delete", {"partition": "a/"}, 422), ("delete", {"partition": "a" * 600}, 422),
            ("delete", {"partition": "a", "keys": ["a/1", "ab/1"]}, 422), ("delete", {"partition": "a", "key": "a/1"}, 422),
            ("delete", {"partition": "a", "keys": None}, 400), ("scroll", {"partition": None}, 400), ("scroll", {"partition": 7}, 400),
            ("scroll", {"partition": "ab", "cursor": cursor}, 422), ("scroll?partition=a", {}, 422),
            ("query", {"query": {}, "partition": "a", "keys": ["ab/1"]}, 422), ("/v1/scroll", {"partition": "a"}, 422),
        ]
        for path, body, status in requests:
            self.assertEqual(api.send("POST", path, body).status, status, (path, body))
        self.assert_problem(api.send("POST", "rows", write_request({"a/1": 2, "b": 2})), 422, "invalid", 'rows[1] (key "b")')
        for method, path in [("GET", "rows/b"), ("GET", "rows/b?consistency=stale"), ("DELETE", "rows/b")]:
            self.assert_problem(api.send(method, path), 422, "invalid", "partition")
            self.assert_problem(api.send(method, "rows/ab/1", {"partition": "a"}), 422, "invalid", "no body")
        # A released gateway's calls lack the marker.
        primary = self.cluster.primary(shard).api
        calls: dict[str, Any] = {
            "search": {"query": {"program": "{}"}, "shards": [[shard, None]]},
            f"shards/{shard}/reads": {"key": "a/1"},
            f"shards/{shard}/writes": {"writes": []},
        }
        for path, call in calls.items():
            for fence in (None, {"collection": shard, "name": "bad", "revision": 1}):
                self.assertEqual(primary.send("POST", f"/peer/v1/{path}", {**call, "fence": fence}).status, 410, path)
        self.assertEqual(api.rows(), ROWS)

    def test_alias_that_switches_between_both_kinds(self) -> None:
        (api, _), _ = self.create("aliased")
        live = api.of("live")
        for source, target, status in [(None, "aliased", 200), ("aliased", "default", 422), ("default", "aliased", 200)]:
            self.cluster.client.change_aliases([AliasChange("live", source, target)])
            wait_for("the alias", lambda status=status: live.send("POST", "scroll", {"partition": "a"}).status == status)
            self.assertEqual("partition_separator" in live.call("GET", "info"), status == 200)

    def test_spread_partition_has_each_row_once(self) -> None:
        rows = {**ROWS, **{f"big/{n}": n for n in range(1_050)}}
        apis, shard = self.create("spread", rows)
        wait_for("the size report", lambda: self.cluster.client.shard(shard).vectors == len(rows))
        self.cluster.client.split_shard(shard)

        def is_spread() -> bool:
            results = [api.query({}, partition="big") for api in apis]
            for by_shard in results:
                if sorted(hit["key"] for hits in by_shard for hit in hits) != sorted(only("big", rows)):
                    wrong.append(by_shard)
            return all(len(by_shard) == 2 for by_shard in results)

        wrong: list[Any] = []
        wait_for("the split", is_spread)
        self.assertEqual(wrong, [])
        for tenant in TENANTS:
            self.assertEqual([len(hits) for hits in apis[0].query({}, partition=tenant)], [4])
        self.assertEqual(apis[0].rows(partition="big", limit=400), only("big", rows))
        self.assertEqual(apis[1].call("POST", "delete", {"partition": "big"}), {"deleted": 1_050})
        self.assertEqual(apis[0].rows(), ROWS)


class Programs(SidecarTest):
    @classmethod
    def new_cluster(cls) -> SidecarCluster:
        return SidecarCluster(nodes=1, num_shards=1)

    def test_program_that_does_not_filter_shows_no_other_key(self) -> None:
        docs = self.cluster.client.create_collection("docs", {}, num_shards=1, partition_separator="/")
        self.cluster.client.create_collection("plain", {}, num_shards=1)
        node = self.cluster.sidecars["d1"]
        api = node.api.of("docs")
        api.write(ROWS)
        leaks: list[tuple[Any, int]] = [
            ({"result": [{"key": "a/1", "score": 0}, {"key": "ab/1", "score": 1}]}, 502),
            ({"result": ["ab/1"]}, 502),
            ({"error": "KeyError: 'ab/1'"}, 422),
        ]
        for leak, status in leaks:
            for fields in ({}, {"top": 1, "partial": True}):
                request = {"query": {"do": "respond", "with": leak}, "partition": "a", **fields}
                # A partial query doesn't wait for an index.
                response = wait_for("the index", lambda request=request: (got := api.send("POST", "query", request)).status != 503 and got)
                self.assertEqual(response.status, status, response.body)
                self.assertNotIn("ab/", str(response.body))
        self.assertEqual(api.query({"do": "respond", "with": {"result": 4}}, partition="a"), [4])
        self.assert_problem(api.send("POST", "query", {"query": {"do": "error"}, "partition": "a"}), 422, "invalid", "asked for an error")

        node.upgrade_program("released")
        # A write that arrives before the new program has connected may be accepted.
        query = {"query": {}, "partition": "a"}
        wait_for("the released program", lambda: api.send("POST", "query", query).status == 501)
        for path, body in [("rows", write_request({"a/1": 2})), ("query", query)]:
            self.assert_problem(api.send("POST", path, body), 501, "unsupported", '"partitions": true')
        cause = f"d1 (shards {docs.id}: the program does not support partitioned collections"
        wait_for("health to name only this collection's shard", lambda: cause in self.cluster.index_failures())
        self.assertIn("partitions=True", self.cluster.index_failures())
        self.assertEqual((api.rows(partition="a"), api.indexed()), (only("a"), ROWS))
        self.assertEqual(api.call("POST", "delete", {"partition": "A"}), {"deleted": 4})
        for other in (node.api, node.api.of("plain")):
            other.write({"plain": 1})
            self.assertEqual(other.indexed(), {"plain": 1})
        wait_for("readiness", node.api.is_ready)

        # The error for an invalid response would quote it.
        node.upgrade_program("2")
        wait_for("health to recover", lambda: not self.cluster.index_failures())
        wait_for("the index", lambda: api.send("POST", "query", {"query": {}, "partition": "a"}).status == 200)
        response = api.send("POST", "query", {"query": {"do": "respond", "with": ["ab/1"]}, "partition": "a"})
        self.assert_problem(response, 502, "program_failed")
        self.assertNotIn("ab/", str(response.body))
