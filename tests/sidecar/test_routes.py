"""The client routes in a cluster without faults: rows, scrolls, queries, collections, limits and bad input."""

from __future__ import annotations

import gzip
import itertools
import json
from typing import Any

from ruvector_cluster import AliasChange
from sidecars import Api, SidecarTest, row_path, write_request
from support.waiting import wait_for

MIB = 1 << 20
DESCRIBE = {"do": "describe"}
_numbers = itertools.count()


class Routes(SidecarTest):
    """Four shards with 2 copies on 3 nodes. Each test starts with an empty `default`."""

    def setUp(self) -> None:
        self.apis = [sidecar.api for sidecar in self.cluster.sidecars.values()]
        self.api = self.apis[0]
        self.api.delete(list(self.api.rows()) or ["none"])

    def write_numbers(self, count: int) -> dict[str, int]:
        rows = {f"k{number}": number for number in range(count)}
        self.api.write(rows)
        return rows

    def new_collection(self, config: Any, **settings: Any) -> tuple[str, Api]:
        name = self.cluster.client.create_collection(f"c{next(_numbers)}", config, num_shards=2, **settings).name
        return name, self.api.of(name)

    def test_any_node_serves_any_key_and_any_json_value(self) -> None:
        values = [None, True, 0, -1.5, 2**64 + 1, "", "a\nb\u2028\u0085\0\U0001f600", [], {"b": [{}], "a": None}]
        keys = ["plain", "a/b", "a b?c#d%2F+", "ü\U0001f600", '"\\', "\n", "\0", "k" * 512, "query"]
        rows = dict(zip(keys, values))
        self.api.write(rows)
        for api in self.apis:
            self.assertEqual({key: api.get(key) for key in rows}, rows)
            self.assertEqual((api.rows(), api.indexed()), (rows, rows))

    def test_slash_in_a_path_needs_no_escape(self) -> None:
        self.api.write({"eu/de/berlin": 1})
        self.assertEqual(self.api.call("GET", "rows/eu/de/berlin"), {"key": "eu/de/berlin", "value": 1})
        self.api.call("DELETE", "rows/eu/de/berlin")
        self.assertEqual(self.api.rows(), {})

    def test_value_and_query_may_span_lines(self) -> None:
        self.api.call("POST", "rows", b'{"rows": [{"key": "a", "value": {\r\n "b": [1,\n 2]}}]}')
        (described,) = self.api.call("POST", "query", b'{"keys": ["a"], "query": {\n"do":\r"describe"\n}}')["results"]
        self.assertEqual((self.api.indexed(), described["query"]), ({"a": {"b": [1, 2]}}, DESCRIBE))

    def test_last_row_of_a_repeated_key_wins(self) -> None:
        self.api.call("POST", "rows", {"rows": [{"key": "a", "value": number} for number in range(3)]})
        self.assertEqual((self.api.get("a"), self.api.indexed()), (2, {"a": 2}))

    def test_deletes(self) -> None:
        self.write_numbers(4)
        self.assertEqual(self.api.call("POST", "delete", {"keys": ["k0", "k1", "absent"]}), {"deleted": 3})
        for _ in range(2):
            self.assertEqual(self.api.send("DELETE", row_path("k2")).status, 204)
        self.assert_problem(self.api.send("GET", row_path("k2")), 404, "not_found", "k2")
        self.assertEqual((self.api.rows(), self.api.indexed()), ({"k3": 3}, {"k3": 3}))

    def test_scroll_is_in_key_order_across_shards_and_nodes(self) -> None:
        rows = self.write_numbers(130)
        self.assertEqual(len(self.api.call("POST", "scroll", {})["rows"]), 100)
        scrolled, request = [], {"limit": 7}
        for api in itertools.cycle(self.apis):
            page = api.call("POST", "scroll", request)
            self.assertLessEqual(len(page["rows"]), 7)
            scrolled += [(row["key"], row["value"]) for row in page["rows"]]
            if page["next_cursor"] is None:
                break
            request["cursor"] = page["next_cursor"]
        self.assertEqual(scrolled, sorted(rows.items()))

    def test_top_merges_the_lowest_scores(self) -> None:
        self.write_numbers(40)
        self.api.write({"negative": -0.5})
        self.assertEqual(len(self.api.query({})), 4)
        expected = [{"key": key, "score": score, "value": score} for key, score in [("negative", -0.5), ("k0", 0), ("k1", 1)]]
        for api in self.apis:
            self.assertEqual(api.query({}, top=3), expected)
        self.assertEqual(len(self.api.query({}, top=1_000)), 41)

    def test_top_needs_a_list_of_hits(self) -> None:
        self.assert_problem(self.api.send("POST", "query", {"query": DESCRIBE, "top": 3}), 422, "invalid", "score")

    def test_keys_limit_a_query_to_their_shards(self) -> None:
        rows, shard_of = self.write_numbers(40), self.cluster.client.shard_of
        for keys in (["k1"], ["k1", "k1", "k2", "absent"]):
            shards = set(map(shard_of, keys))
            self.assertEqual(len(self.api.query({}, keys=keys)), len(shards))
            self.assertEqual(self.api.indexed(keys=keys), {key: value for key, value in rows.items() if shard_of(key) in shards})

    def test_partial_query_misses_nothing_in_a_healthy_cluster(self) -> None:
        wait_for("all shards", lambda: self.api.call("POST", "query", {"query": {}, "partial": True})["shards_missing"] == [])
        self.assertNotIn("shards_missing", self.api.call("POST", "query", {"query": {}}))

    def test_only_stale_reads_are_served_by_a_replica(self) -> None:
        rows, shard = self.write_numbers(20), self.cluster.client.shard_of("k1")
        primary, replica = self.cluster.primary(shard), self.cluster.replica(shard)

        def servers(parameter: str) -> set[str]:
            response = replica.api.send("GET", f"rows/k1{parameter}")
            self.assertEqual(response.body, {"key": "k1", "value": 1})
            (described,) = replica.api.call("POST", f"query{parameter}", {"query": DESCRIBE, "keys": ["k1"]})["results"]
            self.assertEqual(len(replica.api.call("POST", f"scroll{parameter}", {})["rows"]), len(rows))
            return {response.headers["X-Served-By"], described["node"]}

        for parameter in ("", "?consistency=linearizable"):
            self.assertEqual(servers(parameter), {primary.name}, parameter)
        # The primary steps in if the local read takes over 150 ms, or the local index lags. One local read could be chance.
        wait_for("a run of local reads", lambda: all(servers("?consistency=stale") == {replica.name} for _ in range(8)))

    def test_errors_of_the_program_get_422_and_change_nothing(self) -> None:
        pids = [sidecar.program_pid() for sidecar in self.cluster.sidecars.values()]
        for fields in ({}, {"partial": True}, {"top": 1}):
            self.assert_problem(self.api.send("POST", "query", {"query": {"do": "error"}, **fields}), 422, "invalid", "asked for an error")
        response = self.api.send("POST", "rows", write_request({"good": 1, "bad": {"do": "error in validate"}}))
        self.assert_problem(response, 422, "invalid", "asked for an error")
        self.assertEqual((self.api.rows(), self.api.indexed()), ({}, {}))
        self.assertEqual([sidecar.program_pid() for sidecar in self.cluster.sidecars.values()], pids)

    def test_collections_have_their_own_rows_and_config(self) -> None:
        config = {"language": "de", "nested": [1, {"a": None}]}
        name, api = self.new_collection(config)
        api.write({"a": 1, "b": 2})
        self.api.write({"a": 3})
        api.delete(["b"])
        self.assertEqual((api.get("a"), api.rows(), api.indexed()), (1, {"a": 1}, {"a": 1}))
        self.assertEqual(self.api.of("default").indexed(), {"a": 3})
        self.assertEqual([result["config"] for result in api.query(DESCRIBE)], [config] * 2)
        self.assertEqual([result["config"] for result in self.api.query(DESCRIBE)], [None] * 4)
        self.assert_problem(self.api.of("absent").send("POST", "query", {"query": {}}), 404, "no_collection", "absent")

        def indexes() -> int:
            return sum(len(list(sidecar.data_dir.rglob("*.index"))) for sidecar in self.cluster.sidecars.values())

        # A ready node may still be opening the index of a new copy.
        before = sum(len(node.call("GET", "stats")["shards"]) for node in self.apis)
        wait_for("an index for each copy", lambda: indexes() == before)
        self.cluster.client.drop_collection(name, grace_ms=0)
        self.assert_problem(api.send("POST", "query", {"query": {}}), 404, "no_collection")
        wait_for("the deletion of its 4 indexes", lambda: indexes() == before - 4)

    def test_alias_switches_all_routes(self) -> None:
        (old_name, old), (new_name, new) = self.new_collection({}), self.new_collection({})
        old.write({"a": "old", "b": "old"})
        new.write({"a": "new"})
        self.cluster.client.change_aliases([AliasChange("live", None, old_name)])
        live = self.api.of("live")
        self.assertEqual(live.indexed(), {"a": "old", "b": "old"})
        cursor = live.call("POST", "scroll", {"limit": 1})["next_cursor"]
        self.cluster.client.change_aliases([AliasChange("live", old_name, new_name)])
        live.write({"c": "new"})
        self.assertEqual((live.get("a"), live.indexed()), ("new", {"a": "new", "c": "new"}))
        self.assertEqual(old.rows(), {"a": "old", "b": "old"})
        self.assert_problem(live.send("POST", "scroll", {"cursor": cursor}), 409, "collection_changed")

    def test_bad_input_is_refused_and_writes_nothing(self) -> None:
        def row(value: str) -> bytes:
            return ('{"rows": [{"key": "good", "value": 1}, {"key": "a", "value": %s}]}' % value).encode("latin-1")

        requests: list[tuple[str, Any, int]] = [
            ("rows", b"", 400), ("rows", b'{"rows": [', 400), ("rows", {}, 400), ("rows", {"rows": [{"key": "a"}]}, 400),
            ("rows", {"rows": [{"key": 1, "value": 1}]}, 400), ("rows", row("NaN"), 400), ("rows", row('"\xff"'), 400),
            ("rows", row("1e999"), 400), ("rows", row('"\\ud800"'), 400), ("rows", row("[" * 125 + "]" * 125), 400),
            ("rows", write_request({"": 1}), 422), ("rows", write_request({"ü" * 257: 1}), 422),
            ("rows", write_request(dict.fromkeys(map(str, range(10_001)))), 422), ("rows", write_request({"a": "x" * (8 * MIB - 2)}), 413),
            ("rows", {"rows": [], "dry_run": True}, 422), ("rows", {"rows": [{"key": "a", "value": 1, "ttl": 1}]}, 422),
            ("rows?dry_run=true", write_request({"a": 1}), 400), ("rows?collection=c", write_request({"a": 1}), 400),
            ("delete", {}, 400), ("delete", {"keys": [""]}, 422), ("delete", {"keys": ["a"] * 10_001}, 422),
            ("delete", {"keys": ["a"], "filter": {}}, 422), ("delete", [["a"]], 400), ("rows", [[["a", 1]]], 400),
            ("scroll", {"limit": 0}, 422), ("scroll", {"limit": 10_001}, 422), ("scroll", {"cursor": "made up"}, 422),
            ("query", {}, 400), ("query", {"query": {}, "k": 1}, 422), ("query", {"query": {}, "top": -1}, 400),
            ("query", {"query": {}, "keys": [""]}, 422), ("query", {"query": "x" * 8 * MIB}, 413),
            ("query", b'{"query": "\\udc00"}', 400), ("query?consistency=fresh", {"query": {}}, 400),
        ]
        for path, body, status in requests:
            with self.subTest(path=path, body=str(body)[:80]):
                self.assert_problem(self.api.send("POST", path, body), status, {400: "malformed", 413: "too_large", 422: "invalid"}[status])
        misspelled = {"rows": [{"key": "a", "value": 1, "vaule": 2}]}
        self.assert_problem(self.api.send("POST", "rows", misspelled), 422, "invalid", "`rows[0].vaule` (did you mean `value`?)")
        self.assert_problem(self.api.send("GET", "rows/a", {"partition": "a"}), 422, "invalid", "no body")
        self.assert_problem(self.api.send("PUT", "rows/a", 1), 405, "method_not_allowed")
        self.assert_problem(self.api.send("POST", "vectors", {}), 404, "not_found")
        self.assertEqual(self.api.rows(), {})

    def test_input_at_the_limits_is_accepted(self) -> None:
        _, api = self.new_collection({}, replication_factor=1)
        # The key and the quotes count too.
        large = {"a": "x" * (8 * MIB - 3)}
        api.write(large)
        self.assertTrue(api.rows() == large)
        api.query(DESCRIBE)
        api.delete(large)
        rows = {"deep": json.loads("[" * 124 + "]" * 124), **{str(number): number for number in range(9_999)}}
        response = api.send("POST", "rows", gzip.compress(json.dumps(write_request(rows)).encode()), {"Content-Encoding": "gzip"})
        self.assertEqual(response.body, {"written": 10_000})
        self.assertTrue(api.indexed() == rows)

    def test_probes_info_stats_and_metrics(self) -> None:
        self.write_numbers(30)
        self.assertEqual([self.api.send("GET", path).status for path in ("/livez", "/readyz")], [200, 200])
        info = wait_for("an empty backlog", lambda: (info := self.api.call("GET", "info"))["index_backlog"] == 0 and info)
        self.assertEqual((info["layout"], info["program"]), ("test", "running"))
        self.assertEqual(self.api.call("GET", "coordinators"), {"coordinators": self.cluster.seeds})

        def stored() -> int:
            return sum(copy["vectors"] for api in self.apis for copy in api.call("GET", "stats")["shards"] if copy["id"] < 4)

        wait_for("2 copies of each row", lambda: stored() == 60)
        wait_for("an empty backlog", lambda: self.api.metric("node_index_backlog") == 0)
        for name, value in [("program_up", 1), ("program_restarts_total", 0), ("rejected_rows_total", 0), ("has_lease", 1)]:
            self.assertEqual(self.api.metric(f"node_{name}"), value, name)
