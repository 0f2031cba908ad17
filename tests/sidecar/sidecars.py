"""Real clusters whose data nodes are `ruvector-sidecar`, and an HTTP client for them that retries only on request."""

from __future__ import annotations

import dataclasses
import json
import os
import signal
import subprocess
import sys
import time
import unittest
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPMessage
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import quote

from ruvector_cluster import Client, Migration
from support.cluster import REPOSITORY, Cluster, _Process, program
from support.ports import PortPair
from support.waiting import DEADLINE_S, wait_for

EXAMPLES = REPOSITORY / "examples/sidecar"
OPENAPI = REPOSITORY / "crates/sidecar/openapi.json"
#: The faiss example, with 3 dimensions.
FAISS = [sys.executable, str(EXAMPLES / "faiss_index.py"), "3"]
SCRIPTED_INDEX = [sys.executable, "-S", str(Path(__file__).with_name("scripted_index.py"))]


class Response(NamedTuple):
    status: int
    headers: HTTPMessage
    body: Any


class Api:
    """The client routes of one node, in one collection. All methods but `send` assert that the request succeeds."""

    def __init__(self, connect: Callable[[], HTTPConnection], prefix: str = "/v1") -> None:
        self._connect = connect
        self._prefix = prefix

    def of(self, collection: str) -> Api:
        return Api(self._connect, f"/v1/collections/{collection}")

    def send(self, method: str, path: str, body: Any = None, headers: Mapping[str, str] | None = None) -> Response:
        """A `path` without a leading slash is relative to the collection. A `body` of bytes is sent as it is."""
        payload = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
        target = path if path.startswith("/") else f"{self._prefix}/{path}"
        with closing(self._connect()) as connection:
            connection.request(method, target, payload, {"Content-Type": "application/json", **(headers or {})})
            response = connection.getresponse()
            data = response.read()
        text = data if response.headers.get_content_type() == "application/octet-stream" else data.decode()
        return Response(response.status, response.headers, json.loads(text) if response.headers.get_content_type().endswith("json") else text)

    def call(self, method: str, path: str, body: Any = None) -> Any:
        response = self.send(method, path, body)
        assert response.status in (200, 204), f"{method} {path} returned {response.status}: {response.body}"
        return response.body

    def write(self, rows: Mapping[str, Any]) -> None:
        assert self.call("POST", "rows", write_request(rows)) == {"written": len(rows)}

    def call_with_retries(self, method: str, path: str, body: Any = None) -> Any:
        """Repeats the request while its status asks clients to retry. Any other status or an exception fails at once."""
        deadline = time.monotonic() + 3 * DEADLINE_S
        while (response := self.send(method, path, body)).status in (429, 503, 504) and time.monotonic() < deadline:
            time.sleep(0.02)
        assert response.status in (200, 204), f"{method} {path} returned {response.status}: {response.body}"
        return response.body

    def write_with_retries(self, rows: Mapping[str, Any]) -> None:
        assert self.call_with_retries("POST", "rows", write_request(rows)) == {"written": len(rows)}

    def delete(self, keys: Iterable[str]) -> None:
        self.call("POST", "delete", {"keys": list(keys)})

    def get(self, key: str) -> Any:
        return self.call("GET", row_path(key))["value"]

    def query(self, query: Any, **fields: Any) -> Any:
        return self.call("POST", "query", {"query": query, **fields})["results"]

    def rows(self, **fields: Any) -> dict[str, Any]:
        """Returns what the sidecars store."""
        rows: dict[str, Any] = {}
        request: dict[str, Any] = {"limit": 1_000, **fields}
        while request.get("cursor", "") is not None:
            page = self.call("POST", "scroll", request)
            rows.update((row["key"], row["value"]) for row in page["rows"])
            request["cursor"] = page["next_cursor"]
        return rows

    def indexed(self, **fields: Any) -> dict[str, Any]:
        """Returns what the indexes of scripted_index.py hold."""
        hits = [hit for result in self.query({}, **fields) for hit in result]
        rows = {hit["key"]: hit["value"] for hit in hits}
        assert len(rows) == len(hits), f"a key is in the results of two shards: {hits}"
        return rows

    def metric(self, name: str) -> float:
        samples = dict(line.rsplit(" ", 1) for line in self.call("GET", "/metrics").splitlines() if not line.startswith("#"))
        return float(samples[f"ruvector_cluster_{name}"])

    def is_ready(self) -> bool:
        return self.send("GET", "/readyz").status == 200


def write_request(rows: Mapping[str, Any]) -> Any:
    return {"rows": [{"key": key, "value": value} for key, value in rows.items()]}


def row_path(key: str) -> str:
    return f"rows/{quote(key, safe='')}"


def is_running(pid: int) -> bool:
    """An orphan that has exited may remain a zombie, if the system's first process doesn't reap it."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0] != "Z"
    except (FileNotFoundError, ProcessLookupError):
        return False


def run_check(samples: Path, command: Sequence[str], *flags: str) -> subprocess.CompletedProcess[str]:
    args = [str(program("ruvector-sidecar")), "check", "--samples", str(samples), *flags, "--", *command]
    return subprocess.run(args, capture_output=True, text=True, timeout=4 * DEADLINE_S)


class Sidecar(_Process):
    """One data node. By default its program is scripted_index.py."""

    def __init__(self, name: str, addr: str, folder: Path, flags: Sequence[str], command: Sequence[str]) -> None:
        self.addr = addr
        self.data_dir = folder / name
        self.api = Api(lambda: HTTPConnection(addr, timeout=DEADLINE_S))
        self._control = folder / "control" / name
        self._control.mkdir(parents=True)
        self._taken_calls = 0
        args = [str(program("ruvector-sidecar")), "store", "--layout", "test", "--node-id", name, "--listen", addr]
        args += ["--data-dir", str(self.data_dir), *flags, "--", *command]
        if list(command[: len(SCRIPTED_INDEX)]) == SCRIPTED_INDEX:
            args += ["--control", str(self._control)]
        super().__init__(name, args, folder / f"{name}.log")

    def log(self) -> str:
        return self._log.read_text(errors="replace")

    def program_pid(self) -> int:
        return int((self.data_dir / "program/pid").read_text())

    def kill_program(self) -> None:
        os.kill(self.program_pid(), signal.SIGKILL)

    def upgrade_program(self, index_version: str) -> None:
        """Restarts scripted_index.py with that version."""
        pid = self.program_pid()
        (self._control / "version").write_text(index_version)
        self.kill_program()
        wait_for("the next program", lambda: self.program_pid() != pid)

    def terminate(self) -> int:
        """Sends SIGTERM, and returns the exit code."""
        assert self._child is not None
        self._child.terminate()
        code = self._child.wait(DEADLINE_S)
        self._child = None
        return code

    def set_fault(self, fault: str) -> None:
        (self._control / "new").write_text(fault)
        (self._control / "new").replace(self._control / "fault")

    def take_calls(self) -> list[Any]:
        """Returns the calls that scripted_index.py has recorded since the last time."""
        with suppress(FileNotFoundError):
            # The program may be about to append, so the file stays in place, and a partial line waits for the next time.
            lines = (self._control / "calls").read_text().split("\n")[self._taken_calls : -1]
            self._taken_calls += len(lines)
            return [json.loads(line) for line in lines]
        return []


class SidecarCluster(Cluster):
    """One control node, and the sidecars d1 and on. Shards have 2 copies, unless there is only one sidecar."""

    def __init__(self, command: Sequence[str] = SCRIPTED_INDEX, nodes: int = 3, num_shards: int = 4, flags: Sequence[str] = ()) -> None:
        self._copies = min(nodes, 2)
        super().__init__(control=1, data=0, num_shards=num_shards)
        self._command = command
        self._flags = ["--coordinators", self.seeds[0], *flags]
        self.sidecars: dict[str, Sidecar] = {}
        self.control_api = Api(lambda: HTTPConnection(self.seeds[0], timeout=DEADLINE_S))
        self.client = Client(self.seeds, timeout=DEADLINE_S, deadline=DEADLINE_S)
        for _ in range(nodes):
            self.add()

    def _control_args(self, name: str, addr: str) -> list[str]:
        args = super()._control_args(name, addr)
        args[args.index("--replication-factor") + 1] = str(self._copies)
        return args

    def add(self) -> Sidecar:
        """Adds a node, without starting it."""
        self._ports.append(PortPair())
        name = f"d{len(self.data) + 1}"
        sidecar = Sidecar(name, self._ports[-1].addr, Path(self._folder.name), self._flags, self._command)
        self.data[name] = self.sidecars[name] = sidecar
        return sidecar

    def _is_healthy(self, client: Client) -> bool:
        health = client.health(wait_for="healthy", wait_ms=1_000)
        is_whole = health.status == "healthy" and health.healthy_nodes == len(self.data) and health.shards.active == health.shards.total
        return is_whole and all(sidecar.api.is_ready() for sidecar in self.sidecars.values())

    def wait_until_at_rest(self) -> None:
        """A cluster is healthy again before the handovers that a fault has started are done."""
        wait_for("a cluster at rest", lambda: self._is_healthy(self.client) and not list(self.client.migrations(active=True)))

    def set_policy(self, **changes: Any) -> None:
        self.client.put_policy(dataclasses.replace(self.client.policy(), **changes))

    def primary(self, shard: int) -> Sidecar:
        return self.sidecars[self.client.shard(shard).primary or ""]

    def replica(self, shard: int) -> Sidecar:
        return self.sidecars[self.client.shard(shard).replicas[0]]

    def other_than(self, *sidecars: Sidecar) -> Sidecar:
        return next(sidecar for sidecar in self.sidecars.values() if sidecar not in sidecars)

    def migrate(self, shard: int, target: Sidecar) -> Migration:
        """Starts to move the primary. A node is no eligible target shortly after its start, or while it deletes its earlier copy."""
        return wait_for(f"{target.name} to accept shard {shard}", lambda: self.client.migrate(shard, target.name))

    def finish(self, migration: Migration) -> Migration:
        return self.client.migration(migration.id, wait_ms=int(2_000 * DEADLINE_S))

    def index_failures(self) -> str:
        """Returns what health says about failing copies."""
        return " ".join(reason.detail for reason in self.client.health().reasons if reason.code == "copies_failing")

    def advice(self) -> str:
        """Returns the details and the advice of all reasons in health."""
        health = self.control_api.send("GET", "health").body
        return " ".join(f"{reason['detail']} {reason['advice']}" for reason in health["reasons"])

    def close(self) -> None:
        self.client.close()
        super().close()


class SidecarTest(unittest.TestCase):
    """Tests that share a cluster, in which balancing is paused. A failed test prints the ends of the sidecars' logs."""

    cluster: SidecarCluster
    maxDiff = 2_000

    @classmethod
    def new_cluster(cls) -> SidecarCluster:
        return SidecarCluster()

    @classmethod
    def setUpClass(cls) -> None:
        cls.cluster = cls.new_cluster()
        cls.addClassCleanup(cls.cluster.close)
        cls.cluster.start()
        cls.cluster.client.pause()

    def run(self, result: Any = None) -> Any:
        problems = len(result.failures) + len(result.errors)
        super().run(result)
        if len(result.failures) + len(result.errors) > problems:
            for sidecar in self.cluster.sidecars.values():
                print(f"---- the log of {sidecar.name} ends with ----\n{sidecar.log()[-3_000:]}", file=sys.stderr)
        return result

    def assert_problem(self, response: Response, status: int, code: str, *words: str) -> None:
        self.assertEqual(response.status, status, str(response.body)[:500])
        self.assertEqual(response.body["code"], code, response.body["detail"])
        self.assertEqual(response.body["retryable"], status in (408, 429, 503, 504))
        for word in words:
            self.assertIn(word, response.body["detail"])
