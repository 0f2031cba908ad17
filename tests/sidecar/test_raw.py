"""The routes under raw/, with a client that follows crates/server/RAW-ROWS.md."""

from __future__ import annotations

import io
import json
import struct
from collections.abc import Mapping
from typing import Any

from ruvector_cluster import AliasChange
from sidecars import Api, SidecarCluster, SidecarTest
from support.waiting import wait_for


def encode_rows(collection: int, rows: Mapping[str, bytes]) -> bytes:
    def field(data: bytes) -> bytes:
        return struct.pack("<I", len(data)) + data

    return struct.pack("<4sII", b"RVW1", collection, len(rows)) + b"".join(field(key.encode()) + field(value) + b"\0" for key, value in rows.items())


def read_page(api: Api, request: Mapping[str, Any]) -> tuple[list[tuple[str, Any]], str | None]:
    """Returns the rows, and the key to continue after."""
    body = io.BytesIO(api.call("POST", "raw/read", request))

    def length() -> int:
        return int.from_bytes(body.read(4), "little")

    assert body.read(4) == b"RVP1"
    rows = [(body.read(length()).decode(), json.loads(body.read(length()))) for _ in range(length())]
    assert length() == 0, "no row is lost"
    return rows, body.read(length()).decode() if body.read(1) == b"\1" else None


def read_rest(api: Api, request: Mapping[str, Any]) -> list[tuple[str, Any]]:
    rows, after = read_page(api, request)
    return rows if after is None else rows + read_rest(api, {**request, "after": after})


class Raw(SidecarTest):
    def setUp(self) -> None:
        self.client = self.cluster.client
        self.apis = [sidecar.api for sidecar in self.cluster.sidecars.values()]

    def new_collection(self, name: str, rows: Mapping[str, Any], num_shards: int = 1) -> tuple[Api, int]:
        created = self.client.create_collection(name, {}, num_shards=num_shards)
        api = self.apis[0].of(name)
        api.write(rows)
        return api, created.id

    def split(self, shard: int) -> int:
        self.client.split_shard(shard)
        wait_for("the split", lambda: (now := self.client.shard(shard)).into and now.split is None)
        return self.client.shard(shard).into[-1]

    def test_piece_keeps_its_rows_across_splits(self) -> None:
        # Some rows are larger than a page.
        rows = {f"k{number}": "x" * (500 if number % 7 == 0 else 5) for number in range(80)}
        api, id = self.new_collection("split", rows, num_shards=2)
        first, second = ({"collection_id": id, "piece": one["piece"], "max_bytes": 200} for one in api.call("GET", "raw/pieces")["pieces"])
        whole = read_rest(api, first)
        self.assertEqual(sorted(whole + read_rest(api, second)), sorted(rows.items()))
        start, after = read_page(api, first)
        half = self.split(id)
        self.split(half)
        for node in self.apis:
            for limit in (2, None):
                self.assertEqual(start + read_rest(node.of("split"), {**first, "after": after, "limit": limit}), whole)

        wait_for("the new pieces", lambda: len(api.call("GET", "raw/pieces")["pieces"]) == 4)
        found = [row for one in api.call("GET", "raw/pieces")["pieces"] for row in read_rest(api, {**first, "piece": one["piece"]})]
        self.assertEqual(sorted(found), sorted(rows.items()))
        # The half did not exist before the first cut, and shard 0 belongs to another collection.
        for shard in (half, 0):
            self.assert_problem(api.send("POST", "raw/read", {**first, "piece": {"shard": shard, "cuts": 0}}), 422, "invalid", "no piece")
        self.assertEqual(api.call("POST", "raw/write-missing", encode_rows(id, dict.fromkeys([*rows, "new"], b"1")))["written"], 1)

    def test_no_request_follows_an_alias_to_another_collection(self) -> None:
        (_, id), (new, _) = self.new_collection("old", {"a": "old"}), self.new_collection("new", {"a": "new"})
        self.client.change_aliases([AliasChange("live", None, "old")])
        listed = self.apis[0].of("live").call("GET", "raw/pieces")
        self.assertEqual((listed["collection_id"], listed["name"], listed["kind"]), (id, "old", "the sidecar layout test"))
        read = {"collection_id": id, "piece": listed["pieces"][0]["piece"]}
        self.assertEqual(read_rest(self.apis[1].of("live"), read), [("a", "old")])
        self.client.change_aliases([AliasChange("live", "old", "new")])
        for live in (api.of("live") for api in self.apis):
            for path, body in [("read", read), ("states", {"collection_id": id, "keys": ["a"]}), ("write-missing", encode_rows(id, {"b": b"1"}))]:
                self.assert_problem(live.send("POST", f"raw/{path}", body), 409, "collection_changed")
            self.assertEqual(live.call("GET", "raw/pieces")["name"], "new")
        self.assertEqual(new.rows(), {"a": "new"})

    def test_program_validates_and_indexes_missing_rows(self) -> None:
        api, id = self.new_collection("missing", {"a": 1})
        for value, status, code in [(b"{", 400, "malformed"), (b'"\xff"', 400, "malformed"), (b'{"do":"error in validate"}', 422, "invalid")]:
            self.assert_problem(api.send("POST", "raw/write-missing", encode_rows(id, {"b": b"2", "c": value})), status, code, "rows[1]")
        # A line break would end the program's message.
        self.assertEqual(api.call("POST", "raw/write-missing", encode_rows(id, {"a": b"2", "b": b"[\n2]"})), {"written": 1, "skipped": ["a"]})
        self.assertEqual(api.indexed(), {"a": 1, "b": [2]})

    def test_key_that_serde_json_reserves_is_read_like_any_other(self) -> None:
        value = {"$serde_json::private::RawValue": "[1]", "n": 2}
        api, id = self.new_collection("reserved", {"a": value})
        api.call("POST", "raw/write-missing", encode_rows(id, {"b": json.dumps(value).encode()}))
        self.assertEqual(api.get("a"), value)
        self.assertEqual(api.rows(), {"a": value, "b": value})
        self.assertEqual(api.indexed(), {"a": value, "b": value})


class BrokenProgram(SidecarTest):
    @classmethod
    def new_cluster(cls) -> SidecarCluster:
        return SidecarCluster(nodes=1, num_shards=1)

    def test_reads_need_no_program(self) -> None:
        node = self.cluster.sidecars["d1"]
        node.api.write({"a": 1})
        node.set_fault("crash")
        node.kill_program()
        wait_for("the program to be down", lambda: node.api.call("GET", "info")["program"] == "down")
        (listed,) = node.api.call("GET", "raw/pieces")["pieces"]
        self.assertEqual(read_rest(node.api, {"collection_id": 0, "piece": listed["piece"]}), [("a", 1)])
        states = node.api.call("POST", "raw/states", {"collection_id": 0, "keys": ["b", "a"]})["states"]
        self.assertEqual([one["state"] for one in states], ["absent", "present"])
