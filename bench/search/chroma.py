# mypy: disable-error-code="import-not-found"
"""Runs Chroma's server, which comes with the package `chromadb`, without telemetry. Its index has the default parameters."""

from __future__ import annotations

import os
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import chromadb

from . import processes, usage
from .dataset import Floats
from .model import Hits, K
from .report import Failure, Report, progress

_COLLECTION = "points"


class Chroma:
    """A `Server`. Use `running` to create one."""

    name = "Chroma"

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._port = next(processes.free_ports())
        self._process: subprocess.Popen[bytes] | None = None
        self._collection: Any = None
        self._batch_size = 0

    def load(self, vectors: Floats) -> None:
        for start in range(0, len(vectors), self._batch_size):
            batch = vectors[start : start + self._batch_size]
            self._collection.add(ids=[str(point) for point in range(start, start + len(batch))], embeddings=batch)
        # A search first applies the writes that are only in Chroma's log.
        self.search(vectors[0])

    def settle(self) -> None:
        processes.wait_until_idle(self.name, self.cpu_s)

    def use_ef(self, ef: int) -> None:
        self._collection.modify(configuration={"hnsw": {"ef_search": ef}})
        # The server reads this setting only when it loads the index.
        self._stop()
        self._start()

    def search(self, query: Floats) -> Hits:
        found = self._collection.query(query_embeddings=query[None], n_results=K, include=["distances"])
        return [(int(point), distance) for point, distance in zip(found["ids"][0], found["distances"][0])]

    def cpu_s(self) -> float:
        assert self._process is not None
        return usage.tree_cpu_s(self._process.pid)

    def _start(self) -> None:
        log = self._directory.with_suffix(".log")
        command = [str(Path(sys.executable).with_name("chroma")), "run", "--path", "data", "--host", "127.0.0.1", "--port", str(self._port)]
        # The user's settings for another server must not apply to this one, and neither must this process's limits on threads.
        environment = {"PATH": os.defpath, "HOME": str(self._directory), "ANONYMIZED_TELEMETRY": "False"}
        # By default it logs several lines for each search, which the other servers don't.
        environment["RUST_LOG"] = "warn"
        with log.open("ab") as out:
            self._process = process = subprocess.Popen(command, cwd=self._directory, env=environment, stdout=out, stderr=out)

        def listens() -> bool:
            if process.poll() is not None:
                raise Failure(f"Chroma exited with {process.returncode}: see {log}")
            with socket.socket() as probe:
                return probe.connect_ex(("127.0.0.1", self._port)) == 0

        processes.wait_until("Chroma accepts connections", listens, 120)
        client = chromadb.HttpClient("127.0.0.1", self._port, settings=chromadb.Settings(anonymized_telemetry=False))
        self._batch_size = client.get_max_batch_size()
        configuration: Any = {"hnsw": {"space": "cosine"}}
        self._collection = client.get_or_create_collection(_COLLECTION, configuration=configuration, embedding_function=None)

    def _stop(self) -> None:
        if self._process is not None:
            processes.stop(self._process, signal.SIGTERM)

    def _describe(self) -> str:
        index = self._collection.configuration_json["hnsw"]
        return (
            f"Chroma {chromadb.__version__}: `chroma run` without telemetry or request logs; loaded in its largest batches, of "
            f"{self._batch_size:,}; an HNSW index with its defaults, max_neighbors={index['max_neighbors']} and "
            f"ef_construction={index['ef_construction']}; searches return only ids and distances; restarted to apply each ef"
        )


@contextmanager
def running(directory: Path, report: Report) -> Iterator[Chroma]:
    """Afterwards it stops the server and deletes its data, but keeps its log."""
    progress("starting Chroma")
    directory.mkdir(parents=True)
    # Chroma's client would send its requests to a proxy that the environment names.
    os.environ["no_proxy"] = ",".join(filter(None, [os.environ.get("no_proxy") or os.environ.get("NO_PROXY"), "127.0.0.1"]))
    server = Chroma(directory)
    try:
        server._start()
        report.note(server._describe())
        yield server
    finally:
        server._stop()
        shutil.rmtree(directory, ignore_errors=True)
