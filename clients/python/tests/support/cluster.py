"""A real cluster of the built binaries on loopback. `close` kills the processes and deletes their files.

`RUVECTOR_CLUSTER_BIN` names the directory of the binaries. The default is the repository's target/debug.
"""

from __future__ import annotations

import dataclasses
import os
import signal
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Optional

from ruvector_cluster import Client

from .ports import PortPair
from .waiting import wait_for

REPOSITORY = Path(__file__).resolve().parents[4]

_LOG_TAIL_BYTES = 3_000


def program(name: str) -> Path:
    folder = Path(os.environ.get("RUVECTOR_CLUSTER_BIN") or REPOSITORY / "target" / "debug")
    path = folder / name
    if not path.exists():
        raise AssertionError(f"{path} is missing: cargo build -p ruvector-cluster -p data-node -p vector-node")
    return path


class _Process:
    """One process. Its output goes to a file, which is shown if the process exits unexpectedly."""

    def __init__(self, name: str, args: list[str], log: Path) -> None:
        self.name = name
        self.args = args
        self._log = log
        self._child: Optional[subprocess.Popen[bytes]] = None

    def start(self) -> None:
        with open(self._log, "ab") as log:
            self._child = subprocess.Popen(self.args, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def kill(self) -> None:
        """Sends SIGKILL, unless the process is already dead."""
        if self._child is not None:
            if self._child.poll() not in (None, -signal.SIGKILL):
                tail = self._log.read_bytes()[-_LOG_TAIL_BYTES:].decode("utf-8", "replace")
                print(f"---- {self.name} ended by itself, and logged ----\n{tail}", file=sys.stderr)
            self._child.kill()
            self._child.wait()
            self._child = None


class Cluster:
    """`control` control nodes, n1 and on, and `data` data nodes, d1 and on.

    Nodes on a busy machine miss the product's election timeout of 150 ms, so only a test about timing should ask for it.
    """

    def __init__(self, control: int = 3, data: int = 3, num_shards: int = 32, election_timeout: str = "1s") -> None:
        # Turn SIGTERM into KeyboardInterrupt, the only exception that stops unittest, so that the processes are cleaned up.
        signal.signal(signal.SIGTERM, signal.default_int_handler)
        self._folder = tempfile.TemporaryDirectory(prefix="ruvector-python.")
        self._ports = [PortPair() for _ in range(control + data)]
        self.num_shards = num_shards
        self._election_timeout = election_timeout
        self.seeds = [ports.addr for ports in self._ports[:control]]
        folder = Path(self._folder.name)
        self.control = {
            f"n{n}": _Process(f"n{n}", self._control_args(f"n{n}", ports.addr), folder / f"n{n}.log")
            for n, ports in enumerate(self._ports[:control], 1)
        }
        self.data = {
            f"d{n}": _Process(f"d{n}", self._data_args(f"d{n}", ports.addr), folder / f"d{n}.log")
            for n, ports in enumerate(self._ports[control:], 1)
        }

    def _control_args(self, name: str, addr: str) -> list[str]:
        folder = str(Path(self._folder.name) / name)
        args = [str(program("ruvector-cluster")), "server", "--node-id", name, "--listen", addr, "--data-dir", folder]
        args += ["--seeds", ",".join(self.seeds), "--num-shards", str(self.num_shards), "--replication-factor", "2"]
        return [*args, "--failure-timeout", "2500ms", "--heartbeat-interval", "300ms", "--election-timeout", self._election_timeout]

    def _data_args(self, name: str, addr: str) -> list[str]:
        return [str(program("data-node")), name, addr, str(Path(self._folder.name) / name), ",".join(self.seeds)]

    def start(self) -> None:
        """Returns once every shard has all its copies in sync, and every data node has its share of them."""
        for process in [*self.control.values(), *self.data.values()]:
            process.start()
        self.wait_until_healthy()
        if len(self.data) > 1:
            self._balance()

    def _balance(self) -> None:
        """A data node that registered after the initial placement has no copies, although the cluster is healthy."""
        with Client(self.seeds) as client:
            policy = client.policy()
            client.put_policy(dataclasses.replace(policy, max_migrations=64, max_in_per_node=32, max_out_per_node=32))
            wait_for("a balanced cluster", lambda: self._is_at_rest(client) and not client.rebalance().moves and self._is_at_rest(client))
            client.put_policy(policy)

    def _is_at_rest(self, client: Client) -> bool:
        if list(client.migrations(active=True)):
            return False
        # A node that still deletes its former copy can't be the target of a move.
        copies = (copy for shard in range(self.num_shards) for copy in client.explain(shard).copies)
        return all(copy.in_sync and copy.role != "retiring" for copy in copies)

    def wait_until_healthy(self) -> None:
        """All nodes are alive, and all shards have their copies. Migrations may be running."""
        with Client(self.seeds) as client:
            wait_for("a healthy cluster", lambda: self._is_healthy(client))

    def _is_healthy(self, client: Client) -> bool:
        health = client.health(wait_for="healthy", wait_ms=1_000)
        return health.status == "healthy" and health.healthy_nodes == len(self.data) and health.failures_tolerated == 1

    def addr_of(self, control_node: str) -> str:
        return self.seeds[int(control_node[1:]) - 1]

    def close(self) -> None:
        """Idempotent."""
        for process in [*self.data.values(), *self.control.values()]:
            process.kill()
        for ports in self._ports:
            ports.close()
        self._folder.cleanup()


class VectorCluster(Cluster):
    """One control node, and three `vector-node` of 3 dimensions. d1 is in rack r1 of zone z1, and so on."""

    def __init__(self) -> None:
        super().__init__(control=1, data=3, num_shards=6)

    def _data_args(self, name: str, addr: str) -> list[str]:
        args = [str(program("vector-node")), "--node-id", name, "--listen", addr, "--dimensions", "3"]
        args += ["--rack", f"r{name[1:]}", "--zone", f"z{name[1:]}", "--coordinators", ",".join(self.seeds)]
        return [*args, "--data-dir", str(Path(self._folder.name) / name)]

    def _is_healthy(self, client: Client) -> bool:
        health = client.health(wait_for="healthy", wait_ms=1_000)
        is_whole = health.healthy_nodes == len(self.data) and health.shards.active == self.num_shards
        # `Node.shards` would also count a copy that a migration has only begun to fill.
        return is_whole and {node for shard in client.shards() for node in shard.in_sync} == set(self.data)
