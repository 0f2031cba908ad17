# mypy: disable-error-code="import-not-found"
"""Runs PostgreSQL with pgvector from conda-forge, tuned for a bulk load and for searches from memory.

The index has pgvector's default parameters, and commits are durable. PostgreSQL refuses to run as root, so root runs it as `nobody`.
"""

from __future__ import annotations

import os
import pwd
import re
import secrets
import shutil
import signal
import stat
import struct
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import numpy as np
import psycopg

from . import processes, usage
from .dataset import Dataset, Floats
from .model import Hits, K
from .report import MIB, Failure, Report, progress

_PACKAGES = ("postgresql>=16", "pgvector>=0.8")
_ROLE = "bench"
_INDEX = "points_hnsw"
_SEARCH = f"SELECT id, embedding <=> $1::vector AS distance FROM points ORDER BY distance LIMIT {K}"
_TENANT_INDEX = "points_tenant"
_TENANT_SEARCH = _SEARCH.replace("ORDER BY", "WHERE tenant = $2::int ORDER BY")
_COPY_HEADER = b"PGCOPY\n\xff\r\n\0" + bytes(8)
_COPY_TRAILER = b"\xff\xff"
_COPY_CHUNK = 1_000
#: A generous bound on what a row or a graph node needs besides its vector.
_OVERHEAD_BYTES = 1_024


def install(cache: Path, work_dir: Path) -> Path:
    """Returns a prefix from which the server's user can run PostgreSQL and pgvector, and first creates it if it is missing."""
    cache.mkdir(parents=True, exist_ok=True)
    prefix = cache / "postgres"
    if os.geteuid() == 0:
        # The work directory is private. Others may now pass through it, but still not list it.
        work_dir.chmod(work_dir.stat().st_mode | stat.S_IXOTH)
        if not _is_public(work_dir):
            raise Failure(f"PostgreSQL runs as nobody, who can't reach {work_dir}: set TMPDIR to a directory such as /tmp")
        if not _is_public(cache):
            # The cache is below a directory such as /root, and a conda environment can't be copied. Its packages stay cached.
            prefix = work_dir / "postgres"
    if not any(prefix.glob("conda-meta/pgvector-*.json")):
        if shutil.which("micromamba") is None:
            raise Failure(
                f"pgvector is missing: install micromamba, or create the conda environment {prefix} with postgresql and pgvector "
                "from conda-forge, or leave it out with --peers"
            )
        progress(f"installing PostgreSQL and pgvector in {prefix}")
        places = ["--root-prefix", str(cache / "mamba"), "--prefix", str(prefix)]
        command = ["micromamba", "create", "--yes", "--quiet", *places, "--override-channels", "--channel", "conda-forge", *_PACKAGES]
        if subprocess.run(command, umask=0o022, check=False).returncode != 0:
            raise Failure("micromamba could not install PostgreSQL and pgvector: see its error above")
    return prefix


class Pgvector:
    """A `Server`. Use `running` to create one."""

    name = "pgvector"

    def __init__(self, pid: int, connection: Any, dimensions: int, workers: int) -> None:
        self._pid = pid
        self._connection = connection
        self._dimensions = dimensions
        self._notices: list[str] = []
        connection.add_notice_handler(lambda notice: self._notices.append(notice.message_primary))
        # Without `parallel_workers`, PostgreSQL derives the number of workers from the table's size.
        columns = f"id bigint, embedding vector({dimensions}) STORAGE PLAIN"
        connection.execute(f"CREATE TABLE points ({columns}) WITH (parallel_workers = {workers})")
        _checked(connection.pgconn.prepare(b"nearest", _SEARCH.encode()))

    def load(self, vectors: Floats) -> None:
        _copy(self._connection, vectors)
        self._connection.execute("ALTER TABLE points ADD PRIMARY KEY (id)")
        # pgvector reports its parallel workers at this level.
        self._connection.execute("SET client_min_messages = debug1")
        self._connection.execute(f"CREATE INDEX {_INDEX} ON points USING hnsw (embedding vector_cosine_ops)")
        self._connection.execute("RESET client_min_messages")
        if not any(re.fullmatch(r"using [1-9]\d* parallel workers", notice) for notice in self._notices):
            raise Failure("pgvector built its index without parallel workers")
        if any("maintenance_work_mem" in notice for notice in self._notices):
            raise Failure("pgvector's graph did not fit into maintenance_work_mem, which slowed its build")

    def settle(self) -> None:
        """Does now what autovacuum and the checkpointer would otherwise do during the searches."""
        self._connection.execute("VACUUM ANALYZE points")
        self._connection.execute("CHECKPOINT")
        processes.wait_until_idle(self.name, self.cpu_s)

    def use_ef(self, ef: int) -> None:
        self._connection.execute(f"SET hnsw.ef_search = {ef}")
        plan = [line for (line,) in self._connection.execute(f"EXPLAIN EXECUTE nearest('{[1] * self._dimensions}')")]
        if not any(f"Index Scan using {_INDEX}" in line for line in plan):
            raise Failure(f"pgvector does not use its index at ef {ef}: {' '.join(plan)[:300]}")

    def search(self, query: Floats) -> Hits:
        return _nearest(self._connection, query)

    def cpu_s(self) -> float:
        return usage.tree_cpu_s(self._pid)


class TenantTable:
    """A table with a B-tree index on the tenant, as pgvector advises for a filter that matches few rows. Its searches are exact."""

    def __init__(self, pid: int, connection: Any) -> None:
        self._pid = pid
        self._connection = connection

    def load_tenants(self, vectors: Floats, tenants: int) -> None:
        execute, dimensions = self._connection.execute, vectors.shape[1]
        tenant = f"tenant int GENERATED ALWAYS AS (mod(id, {tenants})) STORED"
        execute(f"CREATE TABLE points (id bigint, embedding vector({dimensions}) STORAGE PLAIN, {tenant}) WITH (parallel_workers = 0)")
        _copy(self._connection, vectors)
        for statement in (f"CREATE INDEX {_TENANT_INDEX} ON points (tenant)", "VACUUM ANALYZE points", "CHECKPOINT"):
            execute(statement)
        _checked(self._connection.pgconn.prepare(b"nearest", _TENANT_SEARCH.encode()))
        if not any(_TENANT_INDEX in line for (line,) in execute(f"EXPLAIN EXECUTE nearest('{[1] * dimensions}', 0)")):
            raise Failure("pgvector does not use the index on the tenant")

    def search_tenant(self, tenant: int, query: Floats) -> Hits:
        return _nearest(self._connection, query, struct.pack(">i", tenant))

    def cpu_s(self) -> float:
        return usage.tree_cpu_s(self._pid)


@contextmanager
def running(prefix: Path, directory: Path, data: Dataset, report: Report) -> Iterator[Pgvector]:
    """Starts a server that is sized for `data`."""
    # The process that builds an index takes part in the work.
    workers = max(1, len(os.sched_getaffinity(0)) - 1)
    settings = _settings(data, workers)
    with _serving(prefix, directory, settings) as (pid, connection):
        report.note(
            f"{_versions(connection)}: binary COPY, then a primary key and a parallel build of an HNSW index with default "
            "parameters; searches are one prepared statement with binary values, and EXPLAIN must show the index at every ef; "
            + ", ".join(f"{name}={value}" for name, value in settings.items())
        )
        yield Pgvector(pid, connection, data.dimensions, workers)


@contextmanager
def running_tenants(prefix: Path, directory: Path, data: Dataset, report: Report) -> Iterator[TenantTable]:
    with _serving(prefix, directory, _settings(data, 0)) as (pid, connection):
        report.note(f"{_versions(connection)}: one table in shared buffers, a B-tree index on the tenant, and a prepared statement")
        yield TenantTable(pid, connection)


@contextmanager
def _serving(prefix: Path, directory: Path, settings: dict[str, str]) -> Iterator[tuple[int, Any]]:
    """Starts a server, and yields its pid and a connection. Afterwards it stops the server and deletes its data, but keeps its log."""
    progress("starting pgvector")
    port, password, log = next(processes.free_ports()), secrets.token_hex(16), directory.with_suffix(".log")
    with ExitStack() as stack:
        directory.mkdir(mode=0o700, parents=True)
        stack.callback(shutil.rmtree, directory, ignore_errors=True)
        (directory / "password").write_text(password)
        if identity := _identity():
            for path in (directory, directory / "password"):
                os.chown(path, identity["user"], identity["group"])
        programs = prefix / "bin"
        initdb = [str(programs / "initdb"), "--username", _ROLE, "--pwfile", "password", "--auth", "scram-sha-256", "--no-locale"]
        initializing = _spawn([*initdb, "--encoding", "UTF8", "--no-sync", "data"], directory, log)
        stack.callback(processes.stop, initializing, signal.SIGTERM)
        if initializing.wait() != 0:
            raise Failure(f"initdb failed: see {log}")
        listening = {"listen_addresses": "127.0.0.1", "port": str(port), "unix_socket_directories": ""}
        flags = [f"--{name}={value}" for name, value in {**listening, **settings}.items()]
        process = _spawn([str(programs / "postgres"), "-D", "data", *flags], directory, log)
        # The immediate shutdown: it ends a running statement, and waits for all child processes.
        stack.callback(processes.stop, process, signal.SIGQUIT)
        connection = _connect(process, port, password, log)
        stack.callback(connection.close)
        connection.execute("CREATE EXTENSION vector")
        yield process.pid, connection


def _settings(data: Dataset, workers: int) -> dict[str, str]:
    copy_mib = (data.vectors.nbytes + _OVERHEAD_BYTES * len(data.vectors)) // MIB
    return {
        # The table and the index each have a copy of the vectors.
        "shared_buffers": f"{128 + 2 * copy_mib}MB",
        "maintenance_work_mem": f"{64 + 2 * copy_mib}MB",
        # A parallel build would otherwise keep its graph in /dev/shm, which is small in a container.
        "min_dynamic_shared_memory": f"{128 + 2 * copy_mib}MB",
        "max_wal_size": f"{1_024 + 8 * copy_mib}MB",
        "max_worker_processes": str(workers + 8),
        "max_parallel_workers": str(workers),
        "max_parallel_maintenance_workers": str(workers),
        "plan_cache_mode": "force_generic_plan",
        "enable_seqscan": "off",
        "jit": "off",
    }


def _versions(connection: Any) -> str:
    versions = "SELECT extversion, current_setting('server_version') FROM pg_extension WHERE extname = 'vector'"
    extension, server = connection.execute(versions).fetchone()
    return f"pgvector {extension} on PostgreSQL {server}"


def _is_public(directory: Path) -> bool:
    return all(path.stat().st_mode & stat.S_IXOTH for path in (directory, *directory.parents))


def _identity() -> dict[str, Any]:
    """Returns the arguments of `Popen` that run a program as the server's user."""
    if os.geteuid() != 0:
        return {}
    user = pwd.getpwnam("nobody")
    return {"user": user.pw_uid, "group": user.pw_gid, "extra_groups": []}


def _spawn(command: Sequence[str], directory: Path, log: Path) -> subprocess.Popen[bytes]:
    with log.open("ab") as out:
        # The user's settings for another server, such as PGDATA, must not apply to this one.
        return subprocess.Popen(command, cwd=directory, env={"PATH": os.defpath}, stdout=out, stderr=out, **_identity())


def _connect(process: subprocess.Popen[bytes], port: int, password: str, log: Path) -> Any:
    address = {"host": "127.0.0.1", "hostaddr": "127.0.0.1", "port": port, "sslmode": "disable", "gssencmode": "disable"}
    connections = []

    def connects() -> bool:
        if process.poll() is not None:
            raise Failure(f"PostgreSQL exited with {process.returncode}: see {log}")
        try:
            connections.append(psycopg.connect(**address, user=_ROLE, password=password, dbname="postgres", autocommit=True))
        except psycopg.OperationalError:
            return False
        return True

    processes.wait_until("PostgreSQL accepts connections", connects, 120)
    return connections[0]


def _nearest(connection: Any, query: Floats, *parameters: bytes) -> Hits:
    values = [struct.pack(">hh", len(query), 0) + query.astype(">f4").tobytes(), *parameters]
    rows = _checked(connection.pgconn.exec_prepared(b"nearest", values, param_formats=[1] * len(values), result_format=1))
    return [struct.unpack(">qd", rows.get_value(row, 0) + rows.get_value(row, 1)) for row in range(rows.ntuples)]


def _copy(connection: Any, vectors: Floats) -> None:
    with connection.cursor().copy("COPY points (id, embedding) FROM STDIN WITH (FORMAT BINARY)") as copy:
        copy.write(_COPY_HEADER)
        for start in range(0, len(vectors), _COPY_CHUNK):
            copy.write(_copy_rows(start, vectors[start : start + _COPY_CHUNK]))
        copy.write(_COPY_TRAILER)


def _copy_rows(first_id: int, vectors: Floats) -> bytes:
    """Encodes rows for COPY: the number of fields, then each field's length and value. A vector starts with its dimensions."""
    count, dimensions = vectors.shape
    header = [("fields", ">i2"), ("id_bytes", ">i4"), ("id", ">i8"), ("vector_bytes", ">i4"), ("dimensions", ">i2"), ("unused", ">i2")]
    rows = np.zeros(count, [*header, ("vector", ">f4", (dimensions,))])
    rows["fields"], rows["id_bytes"], rows["id"] = 2, 8, np.arange(first_id, first_id + count)
    rows["vector_bytes"], rows["dimensions"], rows["vector"] = 4 + 4 * dimensions, dimensions, vectors
    return rows.tobytes()


def _checked(result: Any) -> Any:
    if result.status not in (psycopg.pq.ExecStatus.COMMAND_OK, psycopg.pq.ExecStatus.TUPLES_OK):
        raise Failure(f"PostgreSQL refused a statement: {result.error_message.decode()}")
    return result
