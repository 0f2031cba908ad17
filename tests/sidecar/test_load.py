"""The faiss example on three nodes under load: planned changes fail no request, and kills lose nothing."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable

from load import LoadClient
from sidecars import FAISS, SidecarCluster, SidecarTest
from support.waiting import wait_for

CLIENTS = 3
#: Rows that no client changes. They are in a region of their own.
CONSTANT_ROWS = {f"constant-{number}": {"vector": [-10_000, number, 0]} for number in range(6_000)}
#: How many requests must succeed after each step, before the next one starts.
REQUESTS_PER_STEP = 60


class UnderLoad(SidecarTest):
    @classmethod
    def new_cluster(cls) -> SidecarCluster:
        return SidecarCluster(FAISS, nodes=3, num_shards=6)

    def setUp(self) -> None:
        self.client = self.cluster.client
        self.apis = [sidecar.api for sidecar in self.cluster.sidecars.values()]
        # A request has only 10 s, even on a busy machine.
        for part in range(6):
            self.apis[0].write_with_retries(dict(list(CONSTANT_ROWS.items())[part::6]))
        self.clients = [LoadClient(number, self.apis) for number in range(CLIENTS)]
        for client in self.clients:
            client.start()
        self.addCleanup(self.stop_load)

    def stop_load(self) -> None:
        for client in self.clients:
            client.stopping.set()
        for client in self.clients:
            client.join()

    def succeeded(self) -> Counter[str]:
        return sum((Counter(dict(client.succeeded)) for client in self.clients), Counter())

    def failed(self) -> list[str]:
        return [failure for client in self.clients for failure in client.failed]

    def assert_no_wrong_response(self) -> None:
        self.assertEqual([wrong for client in self.clients for wrong in client.wrong][:10], [])

    def step(self, name: str, action: Callable[[], None]) -> None:
        """Runs `action`, and prints the counts of the requests during it and shortly after."""
        succeeded, failed, started = self.succeeded(), len(self.failed()), time.monotonic()
        action()
        target = sum(self.succeeded().values()) + REQUESTS_PER_STEP
        wait_for("more requests", lambda: sum(self.succeeded().values()) >= target or any(client.wrong for client in self.clients))
        counts = ", ".join(f"{count} {kind}" for kind, count in sorted((self.succeeded() - succeeded).items()))
        print(f"\n  {name}, {time.monotonic() - started:.0f} s: {counts}; {len(self.failed()) - failed} failed", end="", flush=True)
        self.assert_no_wrong_response()

    def join(self) -> None:
        joining = self.cluster.add()
        joining.start()
        self.cluster.wait_until_healthy()
        self.apis.append(joining.api)
        wait_for("a plan", lambda: self.client.rebalance().moves)
        self.cluster.wait_until_at_rest()
        self.assertGreaterEqual(len(list(self.client.shards(node=joining.name))), 2)

    def drain(self) -> None:
        self.client.resume()
        self.client.drain("d1")
        wait_for("the drain", lambda: not list(self.client.shards(node="d1")))
        self.cluster.wait_until_at_rest()

    def split(self) -> None:
        for shard in range(3):
            self.client.split_shard(shard)
            wait_for("the split", lambda shard=shard: (now := self.client.shard(shard)).into and now.split is None)
        self.cluster.wait_until_at_rest()

    def kill_programs(self) -> None:
        """Kills the program of one primary, and then all programs at once."""
        for victims in ([self.cluster.primary(1)], list(self.cluster.sidecars.values())):
            killed = [(sidecar, sidecar.program_pid()) for sidecar in victims]
            for sidecar in victims:
                sidecar.kill_program()
            wait_for("the restarts", lambda killed=killed: all(sidecar.program_pid() != pid for sidecar, pid in killed))
            self.cluster.wait_until_healthy()

    def kill_primary(self) -> None:
        victim = self.cluster.primary(0)
        victim.kill()
        wait_for("the failover", lambda: self.cluster.primary(0) is not victim)
        victim.start()
        self.cluster.wait_until_healthy()

    def kill_all_sidecars(self) -> None:
        for sidecar in self.cluster.sidecars.values():
            sidecar.kill()
        for sidecar in self.cluster.sidecars.values():
            sidecar.start()
        self.cluster.wait_until_healthy()

    def assert_nothing_is_lost(self) -> None:
        failed = self.failed()
        rows = self.apis[-1].rows()
        self.assertEqual({key: value for key, value in rows.items() if key.startswith("constant-")}, CONSTANT_ROWS)
        hits = self.apis[-1].query({"vector": [0, 0, 0], "k": 10_000}, top=10_000)
        self.assertEqual(sorted(hit["key"] for hit in hits), sorted(rows))
        for client in self.clients:
            client.verify_rows(rows)
            client.query(self.apis[-1])
        self.assert_no_wrong_response()
        self.assertEqual(self.failed(), failed)

    def test_join_drain_and_split_fail_no_request_and_kills_lose_nothing(self) -> None:
        for name, action in [("join", self.join), ("drain", self.drain), ("3 splits", self.split)]:
            self.step(name, action)
            self.assertEqual(self.failed(), [])
        self.step("kills of programs", self.kill_programs)
        self.step("kill of a sidecar", self.kill_primary)
        self.step("kill of all sidecars", self.kill_all_sidecars)
        self.stop_load()
        self.assert_nothing_is_lost()

        # The replicas' indexes must be complete too.
        self.client.pause()
        self.cluster.wait_until_at_rest()
        for migration in [self.cluster.migrate(shard.id, self.cluster.replica(shard.id)) for shard in self.client.shards()]:
            self.assertEqual(self.cluster.finish(migration).phase, "done")
        self.assert_nothing_is_lost()
        print(f"\n  in all: {sum(self.succeeded().values())} succeeded, 0 wrong responses, 0 lost rows", flush=True)
