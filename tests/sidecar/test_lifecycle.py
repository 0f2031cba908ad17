"""How the sidecar starts and stops its program, and what a persistent index gets after a restart."""

from __future__ import annotations

import json
import subprocess
import unittest
from contextlib import closing
from pathlib import Path
from typing import Any

from sidecars import SCRIPTED_INDEX, Response, SidecarCluster, SidecarTest, is_running, write_request
from support.ports import PortPair
from support.waiting import DEADLINE_S, wait_for


class Lifecycle(SidecarTest):
    """One shard on one node, with a persistent index."""

    @classmethod
    def new_cluster(cls) -> SidecarCluster:
        return SidecarCluster([*SCRIPTED_INDEX, "--persistent"], nodes=1, num_shards=1)

    def setUp(self) -> None:
        self.node = self.cluster.sidecars["d1"]
        self.api = self.node.api
        self.cluster.wait_until_healthy()
        self.addCleanup(self.node.set_fault, "")
        self.rows: dict[str, Any] = {f"k{number}": self.id() for number in range(120)}
        self.api.write(self.rows)
        # Stamps are compared with the row file, so rows that are only in the journal would be sent again after a restart.
        wait_for("the flush", lambda: self.count_flushed(self.id()) >= len(self.rows))
        self.assertEqual(self.api.indexed(), self.rows)
        self.node.take_calls()

    def count_flushed(self, value: str) -> int:
        files = [path for path in self.node.data_dir.glob("shards/*/database-*") if not path.suffix]
        return sum(path.read_bytes().count(value.encode()) for path in files)

    def index_file(self) -> Path:
        (file,) = self.node.data_dir.rglob("rows.json")
        return file

    def write_until_refused(self) -> Response:
        def refusal() -> Response | None:
            response = self.api.send("POST", "rows", write_request({"k0": self.rows["k0"]}))
            return None if response.status == 200 else response

        response = wait_for("a refused write", refusal)
        assert response is not None
        return response

    def assert_index_recovers_with(self, put: list[str], remove: list[str]) -> None:
        self.cluster.wait_until_healthy()
        self.assertEqual(self.api.indexed(), self.rows)
        applied = [call for call in self.node.take_calls() if call["op"] == "apply"]
        self.assertEqual(sorted(key for call in applied for key in call["put"]), put)
        self.assertEqual(sorted(key for call in applied for key in call["remove"]), remove)

    def test_persistent_index_gets_only_the_differences(self) -> None:
        self.assertEqual(self.node.terminate(), 0)
        index = json.loads(self.index_file().read_text())
        del index["k1"]
        index["k2"] = ["another stamp", "an older value"]
        index["deleted"] = index["k3"]
        self.index_file().write_text(json.dumps(index))
        self.node.start()
        self.assert_index_recovers_with(put=["k1", "k2"], remove=["deleted"])

    def test_persistent_index_gets_only_what_it_missed_while_the_program_was_down(self) -> None:
        self.node.set_fault("never opens")
        pid = self.node.program_pid()
        self.node.kill_program()
        wait_for("the next program", lambda: self.node.program_pid() != pid and self.api.call("GET", "info")["program"] == "running")
        self.api.write({"k1": "new"})
        self.api.delete(["k2"])
        self.rows["k1"] = "new"
        del self.rows["k2"]
        # A query during the flush may send a change a second time. A closed index lacks all flushed rows.
        wait_for("the flush", lambda: self.api.metric("node_index_backlog") == len(self.rows))
        self.node.set_fault("")
        self.assert_index_recovers_with(put=["k1"], remove=["k2"])

    def test_index_that_cannot_be_opened_is_rebuilt(self) -> None:
        self.index_file().write_text("torn")
        self.node.kill_program()
        wait_for("the rebuild", lambda: len(json.loads(self.index_file().read_text())) == len(self.rows))
        self.assert_index_recovers_with(put=sorted(self.rows), remove=[])

    def test_index_is_rebuilt_once_for_a_new_version(self) -> None:
        self.node.upgrade_program("2")
        self.assert_index_recovers_with(put=sorted(self.rows), remove=[])
        self.node.upgrade_program("2")
        self.assert_index_recovers_with(put=[], remove=[])

    def test_only_writes_and_queries_need_the_program(self) -> None:
        self.node.set_fault("never starts")
        self.node.kill_program()
        wait_for("the program to be down", lambda: self.api.call("GET", "info")["program"] == "down")
        self.assertEqual(self.api.send("POST", "rows", write_request({"k0": self.rows["k0"]})).status, 503)
        self.assertEqual(self.api.metric("node_program_up"), 0)
        self.assertFalse(self.api.is_ready())
        self.assertEqual(self.api.get("k1"), self.id())
        self.api.delete(["k1"])
        del self.rows["k1"]
        self.assertEqual(self.api.rows(), self.rows)
        self.node.set_fault("")
        self.assertEqual(self.api.indexed(), self.rows)

    def test_index_that_is_far_behind_throttles_writes_but_not_deletes(self) -> None:
        # After a restart, the sidecar has no estimate of the index's speed, and so begins with small batches.
        self.assertEqual(self.node.terminate(), 0)
        self.node.start()
        self.cluster.wait_until_healthy()
        # The index needs 30 s for these rows. A larger write would be admitted in parts, of which the first could throttle the rest.
        self.node.set_fault("slow 0.15")
        backlog = {f"late{number}": number for number in range(200)}
        self.addCleanup(self.api.delete, backlog)
        self.api.write(backlog)
        response = self.write_until_refused()
        self.assert_problem(response, 503, "unavailable", "throttled")
        self.assertEqual(response.body["not_done"], ["k0"])
        self.assertGreater(self.api.metric("node_index_backlog"), 0)
        self.api.delete(["k1"])
        self.node.set_fault("")
        # The batch in flight is still slow, and so is the estimate.
        self.api.write_with_retries(self.rows)
        self.assertTrue(self.api.indexed() == {**self.rows, **backlog})

    def test_sigterm_closes_the_index_and_lets_the_program_exit(self) -> None:
        pid = self.node.program_pid()
        self.assertEqual(self.node.terminate(), 0)
        self.assertFalse(is_running(pid))
        self.assertEqual([call["op"] for call in self.node.take_calls()], ["close", "exit"])
        self.node.start()
        self.assertEqual(wait_for("the node", self.api.rows), self.rows)

    def test_sigterm_kills_a_program_that_does_not_exit(self) -> None:
        pid = self.node.program_pid()
        self.node.set_fault("never exits")
        self.assertEqual(self.node.terminate(), 0)
        self.assertFalse(is_running(pid))
        self.node.start()

    def test_no_program_starts_beside_the_orphan_of_a_killed_sidecar(self) -> None:
        orphan = self.node.program_pid()
        self.node.set_fault("never exits")
        self.node.kill()
        self.assertTrue(is_running(orphan))
        self.node.start()
        wait_for("the next program", lambda: self.node.program_pid() != orphan)
        self.assertFalse(is_running(orphan))
        self.cluster.wait_until_healthy()
        self.assertEqual((self.api.rows(), self.api.indexed()), (self.rows, self.rows))

    def test_new_node_of_another_layout_is_kept_out(self) -> None:
        args = [*self.node.args]
        ports = PortPair()
        self.addCleanup(ports.close)
        changes = {"--layout": "another", "--node-id": "stray", "--listen": ports.addr, "--data-dir": f"{self.node.data_dir}-stray"}
        for flag, value in changes.items():
            args[args.index(flag) + 1] = value
        done = subprocess.run(args, capture_output=True, text=True, timeout=DEADLINE_S)
        self.assertEqual(done.returncode, 2, done.stderr)
        self.assertIn("d1 is registered as", done.stderr)

    def test_no_program_starts_beside_a_child_that_lacks_the_lock(self) -> None:
        (child,), pid = self.api.query({"do": "spawn"}), self.node.program_pid()
        self.node.kill()
        self.node.start()
        wait_for("the next program", lambda: self.node.program_pid() != pid)
        self.assertFalse(is_running(child))

    def test_data_directory_of_another_layout_is_refused(self) -> None:
        self.assertEqual(self.node.terminate(), 0)
        self.addCleanup(self.node.start)
        args = [*self.node.args]
        args[args.index("--layout") + 1] = "another"
        done = subprocess.run(args, capture_output=True, text=True, timeout=DEADLINE_S)
        self.assertEqual(done.returncode, 2, done.stderr)
        self.assertIn("another", done.stderr)


class BadCommands(unittest.TestCase):
    def test_exit_with_2_and_name_the_cause(self) -> None:
        for command, flags, cause in [
            (["/no/such/program"], [], "/no/such/program"),
            ([], [], "PROGRAM"),
            (SCRIPTED_INDEX, ["--call-timeout", "soon"], "--call-timeout"),
        ]:
            with self.subTest(cause), closing(SidecarCluster(command, nodes=1, flags=flags)) as cluster:
                done = subprocess.run(cluster.sidecars["d1"].args, capture_output=True, text=True, timeout=DEADLINE_S)
                self.assertEqual(done.returncode, 2, done.stderr)
                self.assertIn(cause, done.stderr)
