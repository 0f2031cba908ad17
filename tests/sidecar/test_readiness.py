"""A sidecar is not ready until its indexes have the rows that it started with, nor while its program keeps crashing."""

from __future__ import annotations

from sidecars import SidecarCluster, SidecarTest
from support.waiting import wait_for

ROWS = 300


class Readiness(SidecarTest):
    """One shard with 2 copies on 3 nodes. The indexes are in memory."""

    @classmethod
    def new_cluster(cls) -> SidecarCluster:
        return SidecarCluster(num_shards=1)

    def setUp(self) -> None:
        self.cluster.wait_until_at_rest()
        self.cluster.primary(0).api.write({f"k{number}": number for number in range(ROWS)})
        for sidecar in self.cluster.sidecars.values():
            self.addCleanup(sidecar.set_fault, "")

    def test_restarted_node_is_not_ready_before_its_index_is_filled(self) -> None:
        node = self.cluster.replica(0)
        self.assertEqual(node.terminate(), 0)
        # An index that needs less than 5 s is never reported as failing.
        node.set_fault(f"slow {4 / ROWS}")
        node.take_calls()
        node.start()
        wait_for("the node", node.api.is_ready)
        self.assertEqual(node.api.call("GET", "info")["index_backlog"], 0)
        self.assertGreaterEqual(sum(len(call["put"]) for call in node.take_calls() if call["op"] == "apply"), ROWS)

    def test_target_of_a_move_stays_ready(self) -> None:
        target = self.cluster.other_than(self.cluster.primary(0), self.cluster.replica(0))
        target.set_fault("never opens")
        migration = self.cluster.migrate(0, target)
        wait_for("the rows", lambda: target.api.call("GET", "info")["index_backlog"] > 0)
        self.assertTrue(target.api.is_ready())
        target.set_fault("")
        self.assertEqual(self.cluster.finish(migration).phase, "done")

    def test_node_is_never_ready_between_the_crashes_of_its_program(self) -> None:
        node = self.cluster.replica(0)
        wait_for("the index", lambda: any(call["op"] == "apply" for call in node.take_calls()))

        def restarts() -> float:
            return node.api.metric("node_program_restarts_total")

        before = restarts()
        node.set_fault("delayed crash")
        self.cluster.primary(0).api.write({"k0": 0})
        wait_for("the first crash", lambda: restarts() > before)
        probes: list[bool] = []
        wait_for("two more crashes", lambda: probes.append(node.api.is_ready()) or restarts() >= before + 3)
        self.assertNotIn(True, probes)
