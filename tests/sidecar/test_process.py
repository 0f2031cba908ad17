"""What a program's process inherits, and how long one that is blocked may take."""

from __future__ import annotations

import resource
import shutil
import sys
from pathlib import Path

from sidecars import SidecarCluster, SidecarTest
from support.waiting import wait_for

#: `PyDLL` holds the GIL, so the program responds on no connection meanwhile.
BLOCKING = """
import ctypes, socket
from ruvector_cluster.sidecar import Index, serve
socket.setdefaulttimeout(0.1)
class Blocking(Index):
    def __init__(self, directory, config):
        ctypes.PyDLL(None).sleep(2 * (directory / "large").exists())
    def apply(self, put, remove):
        pass
    def query(self, seconds):
        ctypes.PyDLL(None).sleep(seconds)
        return seconds
serve(Blocking)
"""


class Process(SidecarTest):
    @classmethod
    def new_cluster(cls) -> SidecarCluster:
        cluster = SidecarCluster([sys.executable, "-c", BLOCKING], nodes=1, num_shards=2, flags=["--call-timeout", "1s"])
        node = cluster.sidecars["d1"]
        node.args = ["sh", "-c", 'ulimit -Sn 128 && exec "$@"', "sh", *node.args]
        return cluster

    def setUp(self) -> None:
        self.node = self.cluster.sidecars["d1"]
        self.wait_for_answers()

    def wait_for_answers(self) -> None:
        self.assertEqual(wait_for("an answer", lambda: self.node.api.query(0)), [0, 0])

    def test_blocking_query_fails_without_a_kill(self) -> None:
        pid = self.node.program_pid()
        self.assert_problem(self.node.api.send("POST", "query", {"query": 3, "keys": ["a"]}), 502, "program_failed", "within 1s")
        self.wait_for_answers()
        self.assertEqual(self.node.program_pid(), pid)

    def test_first_program_gets_the_raised_file_limit_and_keeps_huge_pages(self) -> None:
        def huge_pages(process: object) -> list[str]:
            return [line for line in Path(f"/proc/{process}/status").read_text().splitlines() if line.startswith("THP_enabled")]

        soft, hard = resource.prlimit(self.node.program_pid(), resource.RLIMIT_NOFILE)
        self.assertEqual((soft, huge_pages(self.node.program_pid())), (hard, huge_pages("self")))

    def test_program_restarts_after_its_lock_and_socket_were_removed(self) -> None:
        pid = self.node.program_pid()
        shutil.rmtree(self.node.data_dir / "program")
        self.cluster.client.create_collection("new", {}, num_shards=1)
        wait_for("its index, which needs a connection", lambda: self.node.api.of("new").query(0))
        self.wait_for_answers()
        self.assertNotEqual(self.node.program_pid(), pid)

    def test_slow_opens_cause_no_kill_and_delete_nothing(self) -> None:
        self.assertEqual(self.node.terminate(), 0)
        marks = [directory / "large" for directory in self.node.data_dir.glob("shards/*/*.index")]
        for mark in marks:
            mark.touch()
        self.node.start()
        self.wait_for_answers()
        self.assertEqual(([mark.exists() for mark in marks], self.node.api.metric("node_program_restarts_total")), ([True, True], 0))
