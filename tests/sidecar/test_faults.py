"""A program that misbehaves costs no acknowledged write, and health names it."""

from __future__ import annotations

import itertools
import re

from sidecars import Sidecar, SidecarCluster, SidecarTest, write_request
from support.waiting import wait_for

_turns = itertools.count()


class Faults(SidecarTest):
    """Two shards with 2 copies on 3 nodes. The indexes are in memory."""

    @classmethod
    def new_cluster(cls) -> SidecarCluster:
        return SidecarCluster(num_shards=2, flags=["--call-timeout", "2s", "--open-timeout", "2s"])

    def setUp(self) -> None:
        self.cluster.wait_until_at_rest()
        self.primary = self.cluster.primary(0)
        # It has no copy of shard 0, so its program stays up and validates the writes.
        self.api = self.cluster.other_than(self.primary, self.cluster.replica(0)).api
        self.rows = self.api.rows()
        self.write_more()

    def write_more(self) -> None:
        """Overwrites some rows, adds some and deletes one."""
        turn = next(_turns)
        written = {f"k{number}": turn for number in range(5 * turn, 5 * turn + 20)}
        self.api.write(written)
        self.rows.update(written)
        self.api.delete([f"k{5 * turn}"])
        del self.rows[f"k{5 * turn}"]

    def key_in(self, shard: int) -> str:
        return next(key for key in self.rows if self.cluster.client.shard_of(key) == shard)

    def assert_nothing_is_lost(self) -> None:
        self.assertEqual(self.api.rows(), self.rows)
        self.assertEqual(self.api.indexed(), self.rows)

    def leads_nothing(self, sidecar: Sidecar) -> bool:
        return all(shard.primary != sidecar.name for shard in self.cluster.client.shards())

    def survive(self, fault: str, cause: str) -> None:
        """Makes the program of shard 0's primary fail until it has lost its role. `cause` is a pattern for what is reported."""
        faulty = self.primary
        restarts = faulty.api.metric("node_program_restarts_total")
        self.addCleanup(faulty.set_fault, "")
        faulty.set_fault(fault)
        self.write_more()
        # Before a call times out, health says only that the index is opening or catching up.
        pattern = f"index can't answer queries: {faulty.name} .*({cause})"
        wait_for(f"health to say {pattern}", lambda: re.search(pattern, self.cluster.index_failures()))
        # The leader knows of a hanging program before the node has the verdict that the fault is its own.
        wait_for("the node to be unready", lambda: not faulty.api.is_ready())
        self.assertEqual(faulty.api.send("GET", "/livez").status, 200)
        # The query doesn't wait for the handover here, so the sidecar has to.
        self.assert_nothing_is_lost()
        wait_for("the handovers", lambda: self.leads_nothing(faulty))
        self.write_more()
        self.assert_nothing_is_lost()
        self.assertIn(faulty.name, self.cluster.client.shard(0).in_sync)

        faulty.set_fault("")
        self.cluster.wait_until_healthy()
        self.assertGreater(faulty.api.metric("node_program_restarts_total"), restarts)
        self.assertEqual(self.cluster.finish(self.cluster.migrate(0, faulty)).phase, "done")
        self.assert_nothing_is_lost()

    def test_program_crashes(self) -> None:
        self.survive("crash", "exit|closed")

    def test_program_hangs(self) -> None:
        self.survive("hang", "2 ?s")

    def test_program_floods_its_socket(self) -> None:
        self.survive("flood", "16 MiB")

    def test_program_responds_with_garbage(self) -> None:
        self.survive("garbage", "JSON|UTF-8")

    def test_row_that_crashes_every_program_is_named_and_its_deletion_repairs_the_shard(self) -> None:
        key, other = self.key_in(0), self.key_in(1)
        self.api.write({key: {"do": "crash"}})
        wait_for("health to name the row", lambda: f'"{key}"' in self.cluster.index_failures())
        wait_for("the log to name the row", lambda: f'"{key}"' in self.primary.log() + self.cluster.primary(0).log())
        self.assertEqual(self.api.get(key), {"do": "crash"})
        # The programs also crash at each retry of the row, and take the other shard's index with them for a moment.
        wait_for("a query in the other shard", lambda: other in self.api.indexed(keys=[other]))
        partial = wait_for("a partial query", lambda: (body := self.api.call("POST", "query", {"query": {}, "partial": True}))["results"] and body)
        self.assertEqual(partial["shards_missing"], [0])

        self.api.delete([key])
        del self.rows[key]
        self.cluster.wait_until_healthy()
        self.assert_nothing_is_lost()

    def test_row_that_apply_fails_on_is_named_and_overwriting_it_repairs_the_shard(self) -> None:
        key, pid = self.key_in(0), self.primary.program_pid()
        self.api.write({key: {"do": "error"}})
        wait_for("health to name the row", lambda: f'"{key}"' in self.cluster.index_failures())
        self.assertIn("asked for an error", self.cluster.index_failures())
        wait_for("the outage of the collection", lambda: self.cluster.client.health(collection="default").status == "unavailable")
        wait_for("ready nodes despite the shared fault", lambda: all(one.api.is_ready() for one in self.cluster.sidecars.values()))
        wait_for("the advice", lambda: "replace or delete that row" in self.cluster.advice())
        self.api.write({key: self.rows[key]})
        self.assert_nothing_is_lost()
        self.assertEqual(self.primary.program_pid(), pid)

    def test_bad_row_is_recognized_when_its_key_fills_the_whole_error(self) -> None:
        # The error shows each of these characters as an escape of 5 bytes, and a heartbeat has room for 256.
        key = "\x01" * 90
        self.api.write({key: {"do": "error"}})
        wait_for("the advice", lambda: "replace or delete that row" in self.cluster.advice())
        self.api.delete([key])
        self.cluster.wait_until_healthy()

    def test_rejected_row_is_kept_and_counted_but_not_found(self) -> None:
        key, rejected = self.key_in(0), self.primary.api.metric("node_rejected_rows_total")
        self.api.write({key: {"do": "reject"}})
        # A query during the flush may send the row a second time.
        wait_for("the rejection", lambda: self.primary.api.metric("node_rejected_rows_total") > rejected)
        self.assertEqual(self.api.indexed(), {other: value for other, value in self.rows.items() if other != key})
        self.assertEqual(self.api.get(key), {"do": "reject"})
        self.assertEqual(self.primary.api.metric("node_rejected_rows_total"), rejected + 1)
        wait_for("the log to name the row", lambda: key in self.primary.log())
        self.assertTrue(self.primary.api.is_ready())
        self.api.write({key: self.rows[key]})
        self.assert_nothing_is_lost()

    def test_query_that_kills_the_program_gets_502_and_is_not_tried_on_the_replica(self) -> None:
        for action in ("crash", "hang", "garbage"):
            with self.subTest(action):
                self.cluster.wait_until_at_rest()
                replica = self.cluster.replica(0)
                pid = replica.program_pid()
                response = self.api.send("POST", "query", {"query": {"do": action}, "keys": [self.key_in(0)]})
                self.assert_problem(response, 502, "program_failed")
                self.assert_nothing_is_lost()
                self.assertEqual(replica.program_pid(), pid)

    def test_value_that_kills_the_program_in_validate_gets_502_and_is_not_written(self) -> None:
        response = self.primary.api.send("POST", "rows", write_request({"new": 1, "bad": {"do": "crash in validate"}}))
        self.assert_problem(response, 502, "program_failed")
        self.assert_nothing_is_lost()
