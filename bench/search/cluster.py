"""Runs one control node and some data nodes on loopback, and moves their shards."""

from __future__ import annotations

import dataclasses
import http.client
import json
import os
import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from ruvector_cluster import Changes, Client, Conflict, Invalid, MigrationChanged

from . import processes, usage
from .dataset import DIMENSIONS
from .processes import POLL_S, STEP_TIMEOUT_S
from .report import Failure, progress

NODES = ("d1", "d2", "d3")
#: The target of moves. It is started only for them.
SPARE_NODE = "d4"


@dataclass(frozen=True)
class Move:
    """The duration of a migration, and of its phase `copying`."""

    total_s: float
    copying_s: float


class Cluster:
    """Use one of the `running` functions to create one."""

    def __init__(self, bin_dir: Path, directory: Path, copies: int) -> None:
        self.copies = copies
        self._bin_dir = bin_dir
        self._directory = directory
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        names = ("control", "raft", *NODES, SPARE_NODE)
        self._addresses = {name: f"127.0.0.1:{port}" for name, port in zip(names, processes.free_ports())}
        self.address = self._addresses["control"]
        self.client = Client(self.address, timeout=30, deadline=120)

    @property
    def nodes(self) -> list[str]:
        """The running data nodes."""
        return [name for name in self._processes if name != "control"]

    def address_of(self, node: str) -> str:
        return self._addresses[node]

    def data_dir(self, node: str) -> Path:
        return self._directory / node

    def pid(self, node: str) -> int:
        return self._processes[node].pid

    def cpu_s(self) -> float:
        """Returns the CPU time of all data nodes."""
        return sum(usage.cpu_s(self.pid(node)) for node in self.nodes)

    def start(self, nodes: Sequence[str], flags: Sequence[str]) -> None:
        """Starts data nodes with the collection `default` on their directories, and does not wait for them."""
        for node in nodes:
            self.start_node(node, ["--dimensions", str(DIMENSIONS), *flags])

    def stop(self, how: signal.Signals, only: Sequence[str] = ()) -> list[str]:
        """Sends a signal to some nodes, by default all data nodes, and waits until they have exited. Returns their names."""
        nodes = list(only) or self.nodes
        for node in nodes:
            self._processes[node].send_signal(how)
        for node in nodes:
            code = self._processes[node].wait(STEP_TIMEOUT_S)
            del self._processes[node]
            if code != 0 and how != signal.SIGKILL:
                raise Failure(f"{node} exited with {code} after {how.name}: see {self._directory / node}.log")
        return nodes

    def get(self, node: str, path: str) -> Any:
        """Returns the body of a node's response, decoded if it is JSON. Returns None unless the node answers with 200."""
        try:
            with closing(http.client.HTTPConnection(self._addresses[node], timeout=30)) as connection:
                connection.request("GET", path)
                response = connection.getresponse()
                body = response.read()
        except (OSError, http.client.HTTPException):
            return None
        if response.status != 200:
            return None
        return json.loads(body) if "json" in response.getheader("Content-Type", "") else body

    def wait_until(self, what: str, condition: Callable[[], bool], timeout_s: float = STEP_TIMEOUT_S, interval_s: float = POLL_S) -> None:
        def holds() -> bool:
            for name, process in self._processes.items():
                if process.poll() is not None:
                    raise Failure(f"{name} exited with {process.returncode}: see {self._directory / name}.log")
            return condition()

        processes.wait_until(what, holds, timeout_s, interval_s)

    def is_ready(self) -> bool:
        """Whether all data nodes serve, with all their copies open and in sync."""
        return all(self.get(node, "/readyz") is not None for node in self.nodes)

    def wait_until_healthy(self) -> None:
        def is_healthy() -> bool:
            health = self.client.health()
            return health.shards.active == health.shards.total and health.healthy_nodes == len(self.nodes) and self.is_ready()

        self.wait_until("the cluster is healthy", is_healthy)

    def wait_until_idle(self) -> None:
        processes.wait_until_idle("the data nodes", self.cpu_s)

    def spread_primaries(self) -> None:
        """Gives each node a third of the primaries. A restart may leave them all on one node, whose searches need no fan-out."""
        self.wait_until_healthy()
        for shard in list(self.client.shards()):
            home = NODES[shard.id % len(NODES)]
            if shard.primary != home:
                self.move(shard.id, home)
        self.wait_until_healthy()

    def move(self, shard: int, target: str) -> Move:
        """Moves a shard's primary, and waits until the migration is done. The times come from the control node's clock."""
        accepted = []

        def request() -> bool:
            try:
                accepted.append(self.client.migrate(shard, target))
            except (Conflict, Invalid):
                # A node can't become primary for some seconds after its restart, or while it deletes an earlier copy.
                return False
            return True

        self.wait_until(f"{target} accepts shard {shard}", request)
        migration = accepted[0]
        entered = {migration.phase: migration.updated_at.timestamp()}
        deadline = time.monotonic() + STEP_TIMEOUT_S
        with self.client.watch(migration.revision) as watch:
            while not migration.is_ended:
                event = next(watch)
                if time.monotonic() > deadline:
                    raise Failure(f"the move of shard {shard} to {target} is still {migration.phase} after {STEP_TIMEOUT_S:.0f} s")
                for change in event.changes if isinstance(event, Changes) else ():
                    if isinstance(change, MigrationChanged) and change.migration.id == migration.id:
                        migration = change.migration
                        entered.setdefault(migration.phase, migration.updated_at.timestamp())
        if migration.phase != "done":
            raise Failure(f"the move of shard {shard} to {target} was aborted: {migration.error}")
        copying_s = entered["admitting"] - entered["copying"] if "copying" in entered else 0.0
        return Move(entered["done"] - migration.created_at.timestamp(), copying_s)

    def _start_control(self, flags: Sequence[str]) -> None:
        addresses = ["--listen", self.address, "--peer-listen", self._addresses["raft"]]
        self._spawn("control", ["ruvector-cluster", "server", *addresses, "--replication-factor", str(self.copies), *flags])
        self.wait_until("the control node serves", lambda: self.get("control", "/v1/map") is not None)

    def start_node(self, node: str, flags: Sequence[str] = (), env: Mapping[str, str] | None = None) -> None:
        """Starts a data node, and does not wait for it. Without flags, it holds only named collections."""
        self._spawn(node, ["vector-node", "--listen", self._addresses[node], "--coordinators", self.address, *flags], env=env)

    def _bootstrap(self, num_shards: int, flags: Sequence[str]) -> None:
        self._start_control(["--num-shards", str(num_shards)])
        self.start(NODES, flags)
        self.wait_until_healthy()
        # No limit delays a transfer, and a slow restart does not make the cluster rebuild the node's copies.
        self.client.put_policy(dataclasses.replace(self.client.policy(), enabled=False, max_bytes_per_s=0, down_grace_ms=3_600_000))
        self.spread_primaries()

    def _spawn(self, name: str, command: Sequence[str], last_arguments: Sequence[str] = (), env: Mapping[str, str] | None = None) -> None:
        program, *arguments = command
        arguments += ["--node-id", name, "--data-dir", str(self.data_dir(name)), *last_arguments]
        env = {**environment(), **(env or {})}
        with (self._directory / f"{name}.log").open("ab") as log:
            self._processes[name] = subprocess.Popen([self._bin_dir / program, *arguments], stdout=log, stderr=log, env=env)

    def _close(self) -> None:
        self.client.close()
        for process in self._processes.values():
            process.kill()
            process.wait()
        for name in self._addresses:
            shutil.rmtree(self._directory / name, ignore_errors=True)


def environment() -> dict[str, str]:
    """Returns the environment for the project's programs. The user's settings for another cluster must not apply to this one."""
    return {key: value for key, value in os.environ.items() if not key.startswith("RUVECTOR_CLUSTER_")}


@contextmanager
def running(bin_dir: Path, directory: Path, num_shards: int, copies: int, flags: Sequence[str]) -> Iterator[Cluster]:
    """Starts a cluster with three data nodes. Balancing is off, so only the benchmark moves shards."""
    with _created(bin_dir, directory, copies) as cluster:
        cluster._bootstrap(num_shards, flags)
        yield cluster


@contextmanager
def running_one_node(bin_dir: Path, directory: Path) -> Iterator[Cluster]:
    """Starts a cluster with default settings and one data node, which holds only named collections."""
    with _created(bin_dir, directory, 1) as cluster:
        cluster._start_control([])
        cluster.start_node(NODES[0])
        cluster.wait_until("the data node serves", lambda: cluster.client.health().healthy_nodes == 1 and cluster.is_ready())
        yield cluster


@contextmanager
def running_control(bin_dir: Path, directory: Path, flags: Sequence[str] = (), saved: Path | None = None) -> Iterator[Cluster]:
    """Starts only the control node. The nodes begin with copies of the data directories in `saved`."""
    with _created(bin_dir, directory, 1) as cluster:
        if saved is not None:
            shutil.copytree(saved, directory, dirs_exist_ok=True)
            # A starting node syncs its files, and must not pay for this copy.
            for path in filter(Path.is_file, directory.rglob("*")):
                with path.open("rb") as file:
                    os.fsync(file.fileno())
        cluster._start_control(flags)
        yield cluster


@contextmanager
def running_sidecar(bin_dir: Path, directory: Path, program: Sequence[str]) -> Iterator[Cluster]:
    """Starts a cluster with one shard on one `ruvector-sidecar`, which runs `program`."""
    with _created(bin_dir, directory, 1) as cluster:
        cluster._start_control(["--num-shards", "1"])
        flags = ["--layout", "benchmark", "--listen", cluster.address_of(NODES[0]), "--coordinators", cluster.address]
        cluster._spawn(NODES[0], ["ruvector-sidecar", "store", *flags], ["--", *program])
        cluster.wait_until_healthy()
        yield cluster


@contextmanager
def _created(bin_dir: Path, directory: Path, copies: int) -> Iterator[Cluster]:
    """Afterwards it kills the nodes and deletes their data, but keeps their logs."""
    progress(f"starting the cluster {directory.name}")
    directory.mkdir(parents=True)
    cluster = Cluster(bin_dir, directory, copies)
    try:
        yield cluster
    finally:
        cluster._close()
