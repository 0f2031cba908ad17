#!/usr/bin/env python3
"""Measures one vector-node: memory and disk per vector, restart time, and usage after all vectors are deleted.
Run `cargo build --release -p ruvector-cluster -p vector-node` first. Usage: scripts/footprint.py DIMENSIONS VECTORS"""

from __future__ import annotations

import json
import os
import random
import signal
import subprocess
import sys
import tempfile
import time
import urllib.request
from pathlib import Path
from typing import Any, Callable

if len(sys.argv) != 3 or not all(number.isdecimal() for number in sys.argv[1:]):
    sys.exit(__doc__)
DIMENSIONS, VECTORS = int(sys.argv[1]), int(sys.argv[2])
BIN = os.environ.get("BIN", "target/release")
CONTROL, NODE = "127.0.0.1:27900", "127.0.0.1:27910"
BATCH = 1_000


def send(path: str, body: str | None = None) -> Any:
    request = urllib.request.Request(f"http://{NODE}{path}", body.encode() if body else None, {"Content-Type": "application/json"})
    with urllib.request.urlopen(request, timeout=60) as response:
        return json.load(response)


def vector_count() -> int:
    return sum(shard["vectors"] for shard in send("/v1/stats")["shards"])


def until(condition: Callable[[], object]) -> float:
    begun = time.monotonic()
    while time.monotonic() < begun + 120:
        try:
            if condition():
                return time.monotonic() - begun
        except OSError:
            pass
        time.sleep(0.02)
    sys.exit("the node did not become ready within 120 s")


def start(work: str) -> subprocess.Popen[bytes]:
    line = [f"{BIN}/vector-node", "--node-id", "d1", "--listen", NODE, "--coordinators", CONTROL, "--data-dir", f"{work}/d1"]
    with open(f"{work}/log", "a") as log:
        return subprocess.Popen([*line, "--dimensions", str(DIMENSIONS)], stderr=log)


def usage_mib(node: subprocess.Popen[bytes], work: str) -> tuple[float, float]:
    """Returns memory and disk usage in MiB, after waiting for background work to finish."""
    time.sleep(20)
    status = Path(f"/proc/{node.pid}/status").read_text()
    disk = subprocess.check_output(["du", "-sk", f"{work}/d1"], text=True)
    return int(status.split("VmRSS:")[1].split()[0]) / 1024, int(disk.split()[0]) / 1024


def search() -> Any:
    return send("/v1/search", json.dumps({"vector": [0.5] * DIMENSIONS, "k": 1}))


with tempfile.TemporaryDirectory() as work:
    dev = [f"{BIN}/ruvector-cluster", "dev", "--listen", CONTROL, "--num-shards", "16", "--replication-factor", "1"]
    control = subprocess.Popen(dev, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    node = start(work)
    try:
        until(search)
        empty = usage_mib(node, work)
        for first in range(0, VECTORS, BATCH):
            points = [{"id": f"v{n}", "vector": [random.random() for _ in range(DIMENSIONS)]} for n in range(first, first + BATCH)]
            send("/v1/vectors", json.dumps({"points": points}))
        full = usage_mib(node, work)
        for what, memory in (("empty", empty), (f"{VECTORS:,} vectors", full)):
            print(f"{what}: {memory[0]:.0f} MiB of memory, {memory[1]:.0f} MiB of disk")
        each = [(b - a) * 1024 / VECTORS for a, b in zip(empty, full)]
        print(f"for each vector of {DIMENSIONS} dimensions: {each[0]:.2f} KiB of memory, {each[1]:.2f} KiB of disk")
        for how in (signal.SIGTERM, signal.SIGKILL):
            node.send_signal(how)
            node.wait()
            node = start(work)
            seconds = until(lambda: search() and vector_count() == VECTORS)
            print(f"restart after {how.name}: all vectors are searchable after {seconds:.1f} s")
        for first in range(0, VECTORS, BATCH):
            send("/v1/delete", json.dumps({"ids": [f"v{n}" for n in range(first, first + BATCH)]}))
        print("all deleted: {:.0f} MiB of memory, {:.0f} MiB of disk".format(*usage_mib(node, work)))
    finally:
        for process in (node, control):
            process.kill()
            process.wait()
