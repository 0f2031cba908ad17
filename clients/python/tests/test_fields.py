"""Optional fields, unknown values and filters, against scripted control nodes."""

from __future__ import annotations

import json
from datetime import datetime, timedelta, timezone
from typing import Any
from urllib.parse import parse_qsl, urlsplit

from ruvector_cluster import (
    AwaitedReport,
    BadAnswer,
    BlockedCopy,
    Client,
    ConfigError,
    Drain,
    FieldChange,
    HealthReason,
    ResourceUse,
    Settings,
    StartProgress,
)
from support.scripted import Reply
from test_collections import collection
from test_map import shard
from test_parts import MIGRATION
from test_retry import HEALTH, Scripted

NOON, NOON_TEXT = datetime(2030, 1, 2, 12, tzinfo=timezone.utc), "2030-01-02T12:00:00Z"
NODE = {
    "id": "d1", "addr": "d1:1", "store_id": "s", "labels": {}, "capacity": 1, "status": "alive", "intent": "draining",
    "incarnation": 1, "shards": [], "primaries": 0, "revision": 3,
}
EVENT = {"revision": 3, "seq": 0, "at": NOON_TEXT, "kind": "node_changed", "detail": "", "actor": "client:::1"}


class Fields(Scripted):
    def told(self, body: Any) -> Client:
        self.control = self.node(lambda _: Reply(200, body))
        return self.client(self.control.addr)

    def test_an_enumeration_takes_any_string_and_nothing_else(self) -> None:
        self.assertEqual(self.told({**MIGRATION, "phase": "verifying"}).migration(1).phase, "verifying")
        self.assertRaises(BadAnswer, self.told({**MIGRATION, "phase": 1}).migration, 1)

    def test_unknown_fields_are_kept_where_optional_ones_are_missing(self) -> None:
        node = self.told({**NODE, "new": 1}).node("d1")
        self.assertEqual((node.extra, node.drain, node.disk_free_bytes), ({"new": 1}, None, None))

    def test_nodes(self) -> None:
        drain = {"started_at": NOON_TEXT, "copies_total": 4, "copies_left": 3, "bytes_total": 2, "bytes_left": 1, "eta_ms": None}
        drain.update(stalled=True, blocked=[{"shard": 7, "detail": "no room"}])
        more = {"disk_total_bytes": 9, "disk_free_bytes": 8, "maintenance_until": NOON_TEXT, "drain": drain}
        node = self.told({**NODE, **more}).node("d1")
        self.assertEqual((node.disk_total_bytes, node.disk_free_bytes, node.maintenance_until), (9, 8, NOON))
        self.assertEqual(node.drain, Drain(NOON, 4, 3, 2, 1, None, True, (BlockedCopy(7, "no room"),)))

    def test_memory_and_resources(self) -> None:
        node = self.told({**NODE, "memory_total_bytes": 9, "memory_used_bytes": 4}).node("d1")
        self.assertEqual((node.memory_total_bytes, node.memory_used_bytes, node.extra), (9, 4, {}))
        nodes = [{"id": "d1", "memory": {"used": 4, "planned": 3, "total": 10, "limit": 9}, "disk": None, "load": None}]
        (used,) = self.told({"base_revision": 3, "moves": 1, "load_is_time": True, "nodes": nodes}).resources().nodes
        self.assertEqual((used.memory, used.disk), (ResourceUse(4, 3, 10, 9), None))

    def test_hotspots_with_and_without_times(self) -> None:
        heat = {"load": 1.5, "factor": 2, "advice": ""}
        body = {"shards": [{"id": 1, "primary": None, **heat}], "nodes": [{"id": "d1", "time_us_per_s": 7, **heat}]}
        hot = self.told(body).hotspots()
        self.assertEqual((hot.shards[0].time_us_per_s, hot.nodes[0].time_us_per_s), (None, 7))

    def test_starting_node(self) -> None:
        start = {"started_at": NOON_TEXT, "attempts": 2, "copies_opened": 3, "copies_total": 4, "bytes_processed": 5, "stalled": True}
        self.assertEqual(self.told({**NODE, "starting": start}).node("d1").starting, StartProgress(NOON, 2, 3, 4, 5, True))
        self.assertIsNone(self.told(NODE).node("d1").starting)

    def test_awaited_reports(self) -> None:
        waiting = {**MIGRATION, "waiting_for": [{"node": "d2", "report": "done", "detail": "d"}]}
        self.assertEqual(self.told(waiting).migration(1).waiting_for, (AwaitedReport("d2", "done", "d"),))
        self.assertEqual(self.told(MIGRATION).migration(1).waiting_for, ())
        self.assertEqual(self.told(waiting).migration(1), self.told(MIGRATION).migration(1), "watches lack the field")

    def test_nodes_that_must_stop(self) -> None:
        self.assertEqual(self.told({**shard(0, "d1", 1), "must_stop": ["d1"]}).shard(0).must_stop, ("d1",))
        self.assertEqual(self.told(shard(0, "d1", 1)).shard(0).must_stop, ())
        report = dict(suspended=True, generation=1, revision=1, heard=[], missing=["d1"], led=0, unheld=[], unheld_total=0)
        control = self.node(lambda _: Reply(200, {**report, "must_stop": ["d1"], "doubtful_rules": ["eu"]}), tells_members=True)
        self.assertEqual(self.client(control.addr).resume_cluster(dry_run=True).must_stop, ("d1",))
        self.assertEqual(self.client(control.addr).resume_cluster(dry_run=True).doubtful_rules, ("eu",))

    def test_lost_ids_stay_text(self) -> None:
        rows = dict(damaged_rows=0, lost_rows=1, differing_rows=0)
        body = dict(
            rows, id=9, status="damaged", created_at=NOON_TEXT, copies=1, verified_copies=1, waiting_for=[],
            unverified_nodes=[], found_rows=1, repaired_rows=0, found_files=0, repaired_files=0,
            damage=[dict(rows, node="d1", shard=0, detail="", lost_ids=["007"])],
        )
        self.assertEqual(self.told(body).verify_shards(0).damage[0].lost_ids, ("007",))
        self.assertEqual(json.loads(self.control.asked[-1].body), {"shard": 0})

    def test_health_reasons(self) -> None:
        old = {"code": "c", "detail": "d"}
        health = self.told({**HEALTH, "reasons": [old, {**old, "remedy": "r", "status": "degraded", "nodes": ["d1"]}]}).health()
        self.assertEqual(health.reasons, (HealthReason("c", "d"), HealthReason("c", "d", "r", "degraded", ("d1",))))

    def test_health_of_a_collection(self) -> None:
        self.told(HEALTH).health(collection="default")
        self.assertIn("collection=default", self.control.asked[-1].target)
        self.assertRaises(ConfigError, self.told(HEALTH).health, collection="")
        health = self.told(collection(4, "docs", health={**HEALTH, "status": "degraded"})).collection("docs").health
        self.assertEqual(health and health.status, "degraded")
        self.assertIsNone(self.told(collection(4, "docs")).collection("docs").health)

    def test_events(self) -> None:
        more = {"address": "::1", "changes": [{"field": "rack", "old": "a", "new": "b"}, {"field": "zone"}]}
        old, new = self.told({"events": [EVENT, {**EVENT, **more}], "next_cursor": None}).events()
        self.assertEqual((old.changes, old.address), ((), None))
        self.assertEqual((new.changes, new.address), ((FieldChange("rack", "a", "b"), FieldChange("zone")), "::1"))

    def test_settings(self) -> None:
        client = self.told({"without_quorum": "stop", "revision": 4})
        self.assertEqual(client.settings(consistency="stale"), Settings("stop", 4))
        self.assertEqual(client.set_settings(without_quorum="stop", if_revision=3), Settings("stop", 4))
        read, write = self.control.asked
        self.assertEqual((read.method, read.target), ("GET", "/v1/settings?consistency=stale"))
        self.assertEqual((write.method, write.target, json.loads(write.body)), ("PATCH", "/v1/settings", {"without_quorum": "stop"}))
        self.assertEqual(write.headers["if-match"], '"3"')

    def test_filters_are_sent_only_if_given(self) -> None:
        client = self.told({"events": [], "nodes": [], "shards": [], "next_cursor": None})
        east = NOON.astimezone(timezone(timedelta(hours=2)))
        for rows, expected in [
            (client.events(), {"since": "0"}),
            (client.events(kind=["a", "b"], node="d1", shard=0), {"since": "0", "kind": "a,b", "node": "d1", "shard": "0"}),
            (client.events(kind="down", order="newest"), {"since": "0", "kind": "down", "order": "newest"}),
            (client.events(after=east, before=NOON_TEXT), {"since": "0", "after": NOON_TEXT, "before": NOON_TEXT}),
            (client.nodes(rack="r", zone="z"), {"rack": "r", "zone": "z"}),
            (client.shards(rack="r", zone="z"), {"rack": "r", "zone": "z"}),
        ]:
            list(rows)
            query = dict(parse_qsl(urlsplit(self.control.asked[-1].target).query))
            self.assertEqual(query, {**expected, "limit": "1000", "consistency": "linearizable"})
        self.assertRaisesRegex(ConfigError, "time zone", client.events, after=datetime(2030, 1, 2))
        self.assertRaises(ConfigError, client.events, kind=[])
