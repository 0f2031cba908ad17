"""One collection's slow call or bad config, and one node's broken program, harm nothing else."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

from sidecars import SidecarCluster, SidecarTest, write_request
from support.waiting import wait_for

ROWS = {f"k{number}": number for number in range(20)}


class OneCollection(SidecarTest):
    """One node, on which `default` has to keep working."""

    @classmethod
    def new_cluster(cls) -> SidecarCluster:
        return SidecarCluster(nodes=1, num_shards=1, flags=["--call-timeout", "3s"])

    def setUp(self) -> None:
        self.node, self.client = self.cluster.sidecars["d1"], self.cluster.client
        self.api = self.node.api
        self.api.write(ROWS)
        self.assertEqual(self.api.indexed(), ROWS)

    def restarts(self) -> float:
        return self.api.metric("node_program_restarts_total")

    def test_slow_query_and_validation_fail_alone(self) -> None:
        # On a machine with two cores, the query takes both.
        self.client.create_collection("slow", {}, num_shards=2)
        slow, before = self.api.of("slow"), self.restarts()
        self.node.set_fault("waiting")
        self.addCleanup(self.node.set_fault, "")
        with ThreadPoolExecutor() as pool:
            query = pool.submit(slow.send, "POST", "query", {"query": {"do": "wait"}})
            wait_for("the query to arrive", lambda: {"op": "wait"} in self.node.take_calls())
            write = pool.submit(slow.send, "POST", "rows", write_request({"a": {"do": "wait in validate"}}))
            self.assertEqual(self.api.indexed(), ROWS)
            self.assertFalse(query.done())
        self.assert_problem(query.result(), 502, "program_failed", "`query` within 3s", "node d1")
        self.assert_problem(write.result(), 502, "program_failed", "`validate` within 3s")
        wait_for("health to name the call", lambda: "`query`" in self.cluster.index_failures())
        self.api.write(ROWS)
        self.node.set_fault("")
        self.assertEqual((slow.indexed(), self.api.indexed(), self.restarts()), ({}, ROWS, before))

    def test_config_that_crashes_the_program_costs_few_crashes_and_none_after_the_drop(self) -> None:
        wait_for("the flush", lambda: any(b"k19" in path.read_bytes() for path in self.node.data_dir.glob("shards/*/database-*") if path.is_file()))
        before = self.restarts()
        bad = self.client.create_collection("bad", {"do": "crash"}, num_shards=12)
        wait_for("the long wait", lambda: "retry_in_ms=600000" in self.node.log())
        self.assertEqual(self.api.indexed(), ROWS)
        self.assertLessEqual(self.restarts(), before + 5)

        self.client.drop_collection("bad")
        wait_for("health to forget it", lambda: not self.cluster.index_failures())
        # A restart ends the wait.
        self.assertEqual(self.node.terminate(), 0)
        self.node.start()
        self.cluster.wait_until_healthy()
        self.assertEqual((self.api.indexed(), self.restarts()), (ROWS, 0))

        self.client.undrop_collection(bad.id)
        wait_for("its indexes to be opened again", self.restarts)
        self.client.drop_collection("bad", grace_ms=0)
        wait_for("the purge", lambda: len(list(self.node.data_dir.rglob("*.index"))) == 1)
        self.cluster.wait_until_healthy()


class OneNode(SidecarTest):
    """Two shards on two nodes."""

    @classmethod
    def new_cluster(cls) -> SidecarCluster:
        return SidecarCluster(nodes=2, num_shards=2)

    def setUp(self) -> None:
        self.cluster.wait_until_at_rest()
        self.broken, self.working = self.cluster.primary(0), self.cluster.replica(0)
        self.addCleanup(self.broken.set_fault, "")

    def test_error_of_a_query_names_the_node_and_partial_skips_its_shard(self) -> None:
        if self.cluster.primary(1) is self.broken:
            self.cluster.finish(self.cluster.migrate(1, self.working))
        self.assertEqual(len(self.working.api.query({})), 2)
        self.broken.set_fault("error")
        response = self.working.api.send("POST", "query", {"query": {}})
        self.assert_problem(response, 422, "invalid", f"shard 0 on node {self.broken.name}", "1 of 2 shards answered")
        partial = self.working.api.call("POST", "query", {"query": {}, "partial": True})
        self.assertEqual((len(partial["results"]), partial["shards_missing"]), (1, [0]))

    def test_health_blames_the_node_for_rows_that_another_copy_has_indexed(self) -> None:
        self.broken.set_fault("error")
        self.working.api.write(ROWS)
        wait_for("the advice", lambda: f"fix the program on {self.broken.name}" in self.cluster.advice())
        self.assertNotIn("delete", self.cluster.advice())

    def test_health_shows_mixed_index_versions(self) -> None:
        def notices() -> list[str]:
            return [reason.detail for reason in self.cluster.client.health().reasons if reason.code == "index_versions_mixed"]

        self.cluster.sidecars["d1"].upgrade_program("2")
        self.assertIn('none (d2), "2" (d1)', wait_for("the notice", notices)[0])
        self.cluster.wait_until_healthy()
        self.cluster.sidecars["d2"].upgrade_program("2")
        wait_for("the notice to end", lambda: not notices())
