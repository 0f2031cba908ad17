"""A real cluster that enforces security, with `vector-node` as its data nodes."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

from ruvector_cluster import Client

from .cluster import Cluster, program
from .waiting import DEADLINE_S, wait_for


class SecureCluster(Cluster):
    """Its security files exist before `start`."""

    def __init__(self, control: int = 1, data: int = 0) -> None:
        for name in ("TOKEN", "ACCESS", "URL"):
            os.environ.pop(f"RUVECTOR_CLUSTER_{name}", None)
        super().__init__(control, data, num_shards=2)
        self.admin = self.path("sec/admin.json")
        self._run("security", "init", "--out", self.path("sec"), "--url", ",".join(self.seeds))

    def path(self, name: str) -> Path:
        return Path(self._folder.name) / name

    def _control_args(self, name: str, addr: str) -> list[str]:
        args = super()._control_args(name, addr)
        # No node fails here, and a busy machine must not make it seem so.
        for flag, value in [("--replication-factor", "1"), ("--failure-timeout", "30s"), ("--heartbeat-interval", "1s")]:
            args[args.index(flag) + 1] = value
        return [*args, "--security-dir", str(self.path("sec/control"))]

    def _data_args(self, name: str, addr: str) -> list[str]:
        args = [str(program("vector-node")), "--node-id", name, "--listen", addr, "--dimensions", "3"]
        return [*args, "--data-dir", str(self.path(name)), "--access", str(self.path("sec/join.json"))]

    def _is_healthy(self, client: Client) -> bool:
        return client.health(wait_for="healthy", wait_ms=1_000).status == "healthy"

    def wait_until_healthy(self) -> None:
        with Client(access=self.admin) as client:
            wait_for("a healthy cluster", lambda: self._is_healthy(client) if self.data else client.map())

    def command(self, *args: object) -> str:
        """Runs the command line as a control node, and returns what it prints."""
        return self._run(*args, "--security-dir", self.path("sec/control"), "--url", ",".join(self.seeds))

    def token(self, name: str, role: str) -> Path:
        """The access file of a new token."""
        path = self.path(f"{name}.json")
        path.write_text(self.command("tokens", "create", name, "--role", role))
        return path

    def _run(self, *args: object) -> str:
        done = subprocess.run([program("ruvector-cluster"), *map(str, args)], capture_output=True, text=True, timeout=DEADLINE_S)
        assert done.returncode == 0, done.stderr
        return done.stdout
