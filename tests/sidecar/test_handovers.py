"""A planned handover or split waits for the new index, with a deadline. A failover and a repair never wait."""

from __future__ import annotations

import time

from ruvector_cluster import Migration
from sidecars import Sidecar, SidecarCluster, SidecarTest
from support.waiting import DEADLINE_S, wait_for

ROWS = 300
#: An index needs 15 s for the shard. A query waits only 10 s for an index.
SLOW = f"slow {15 / ROWS}"


class Handovers(SidecarTest):
    """One shard with 2 copies on 3 nodes."""

    @classmethod
    def new_cluster(cls) -> SidecarCluster:
        return SidecarCluster(num_shards=1)

    def setUp(self) -> None:
        self.cluster.wait_until_at_rest()
        self.primary, self.replica = self.cluster.primary(0), self.cluster.replica(0)
        self.spare = self.cluster.other_than(self.primary, self.replica)
        self.rows = {f"k{number}": number for number in range(ROWS)}
        self.primary.api.write(self.rows)
        self.addCleanup(self.cluster.client.put_policy, self.cluster.client.policy())
        for sidecar in self.cluster.sidecars.values():
            self.addCleanup(sidecar.set_fault, "")

    def restart_program(self, sidecar: Sidecar, fault: str) -> None:
        """Returns once health knows that the node's index is not ready."""
        sidecar.set_fault(fault)
        sidecar.kill_program()
        wait_for("health to name the node", lambda: sidecar.name in self.cluster.index_failures())

    def query_during(self, migration: Migration) -> tuple[Migration, float]:
        """Writes and queries through all nodes until the migration has ended, and once more. Returns it and its duration in seconds."""
        deadline, is_last, turn = time.monotonic() + 2 * DEADLINE_S, False, 0
        while not is_last:
            self.assertLess(time.monotonic(), deadline, migration)
            migration = self.cluster.client.migration(migration.id, wait_ms=200)
            is_last, turn = migration.is_ended, turn + 1
            self.rows["k0"] = turn
            self.primary.api.write({"k0": turn})
            for sidecar in self.cluster.sidecars.values():
                self.assertEqual(sidecar.api.indexed(), self.rows)
        return migration, (migration.updated_at - migration.created_at).total_seconds()

    def test_move_to_a_slow_index_fails_no_query(self) -> None:
        # The deadline is about progress, so it may be shorter than the move.
        self.cluster.set_policy(phase_timeout_ms=8_000)
        self.spare.set_fault(SLOW)
        migration, seconds = self.query_during(self.cluster.migrate(0, self.spare))
        self.assertEqual((migration.kind, migration.phase, migration.error), ("move", "done", None))
        self.assertIs(self.cluster.primary(0), self.spare)
        self.assertGreater(seconds, 10)

    def test_move_to_an_index_without_progress_is_aborted(self) -> None:
        self.cluster.set_policy(phase_timeout_ms=3_000)
        self.spare.set_fault("never opens")
        migration, _ = self.query_during(self.cluster.migrate(0, self.spare))
        self.assertEqual(migration.phase, "aborted")
        self.assertIn("index", migration.error or "")
        self.assertIn(self.spare.name, migration.error or "")
        self.assertIs(self.cluster.primary(0), self.primary)

    def test_failover_and_repair_do_not_wait_for_an_index(self) -> None:
        self.cluster.set_policy(down_grace_ms=1_000)
        self.spare.set_fault("never opens")
        self.restart_program(self.replica, "never opens")
        self.primary.kill()
        self.addCleanup(self.primary.start)
        wait_for("the failover", lambda: self.cluster.primary(0) is self.replica)
        self.spare.api.write({"k1": "after the failover"})
        self.rows["k1"] = "after the failover"
        self.assertEqual(self.spare.api.rows(), self.rows)

        self.cluster.client.resume()
        self.addCleanup(self.cluster.client.pause)
        wait_for("the repair", lambda: self.spare.name in self.cluster.client.shard(0).in_sync)
        self.replica.set_fault("")
        self.assertEqual(self.spare.api.indexed(), self.rows)


class Promotions(SidecarTest):
    @classmethod
    def new_cluster(cls) -> SidecarCluster:
        return SidecarCluster(nodes=2, num_shards=1, flags=["--call-timeout", "60s"])

    def test_promotion_waits_for_the_index(self) -> None:
        client, primary, replica = self.cluster.client, self.cluster.primary(0), self.cluster.replica(0)
        # A failing index is refused as a target. So this one is held where it seems to need about 1 s: not ready, and not throttled.
        replica.set_fault("slow 0.3")
        primary.api.write({"a": 0})
        wait_for("a slow batch", lambda: any(call["op"] == "apply" for call in replica.take_calls()))
        replica.set_fault("waiting")
        rows = {"a": {"do": "wait"}, "b": 1}
        primary.api.write(rows)
        wait_for("the held batch", lambda: {"op": "wait"} in replica.take_calls())
        primary.api.write({"c": 2})
        rows["c"] = 2
        wait_for("a heartbeat since then", lambda: self.cluster.control_api.call("GET", f"nodes/{replica.name}")["vectors"] == len(rows))

        migration = self.cluster.migrate(0, replica)
        self.assertEqual(client.migration(migration.id, wait_ms=2_000).phase, "queued")
        replica.set_fault("")
        deadline = time.monotonic() + DEADLINE_S
        while not migration.is_ended:
            self.assertLess(time.monotonic(), deadline, migration)
            migration = client.migration(migration.id, wait_ms=200)
            rows["c"] = time.monotonic_ns()
            primary.api.write(rows)
            self.assertEqual((primary.api.indexed(), replica.api.indexed()), (rows, rows))
        self.assertEqual((migration.kind, migration.phase), ("promote", "done"))


class Splits(SidecarTest):
    @classmethod
    def new_cluster(cls) -> SidecarCluster:
        return SidecarCluster(nodes=1, num_shards=1)

    def test_split_into_slow_indexes_fails_no_query(self) -> None:
        node = self.cluster.sidecars["d1"]
        rows = {f"k{number}": number for number in range(ROWS)}
        node.api.write(rows)
        self.assertEqual(node.api.indexed(), rows)
        # Each half needs 12 s.
        node.set_fault(f"slow {24 / ROWS}")
        self.cluster.client.split_shard(0)
        deadline, is_last = time.monotonic() + 2 * DEADLINE_S, False
        while not is_last:
            self.assertLess(time.monotonic(), deadline)
            is_last = self.cluster.client.shard(0).split is None
            self.assertEqual(node.api.indexed(), rows)
            time.sleep(0.1)
        self.assertEqual(len(node.api.query({})), 2)
