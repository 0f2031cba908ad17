"""What the tests of examples/attach need: a PostgreSQL server of their own, and ports that Node.js accepts."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import tempfile
import unittest
from pathlib import Path
from typing import Any

from support.cluster import REPOSITORY
from support.ports import PortPair
from support.waiting import DEADLINE_S, wait_for

EXAMPLES = REPOSITORY / "examples/attach"


def reserve_port(test: unittest.TestCase) -> PortPair:
    pair = PortPair()
    test.addCleanup(pair.close)
    # `fetch` refuses this port.
    return reserve_port(test) if pair.port == 10_080 else pair


def start_postgres(test: unittest.TestCase) -> dict[str, str]:
    """Starts a server that ends with the test. Returns the environment for its clients."""
    # PostgreSQL refuses to run as root, and another user may be unable to enter TMPDIR.
    folder = tempfile.mkdtemp(prefix="ruvector-postgres.", dir="/tmp")
    test.addCleanup(shutil.rmtree, folder)
    port = str(reserve_port(test).port)
    env = {name: value for name, value in os.environ.items() if not name.startswith("PG")}
    env.update(PGHOST="127.0.0.1", PGPORT=port, PGUSER="test", PGDATABASE="postgres")
    options: dict[str, Any] = {"cwd": folder, "env": env, "stdout": subprocess.DEVNULL}
    if os.getuid() == 0:
        shutil.chown(folder, "nobody")
        options["user"] = "nobody"
    data = str(Path(folder) / "data")
    subprocess.run(["initdb", "--no-sync", "--no-locale", "--auth=trust", "--username=test", data], check=True, **options)
    settings = ["listen_addresses=127.0.0.1", "unix_socket_directories=", "fsync=off", "log_min_messages=panic"]
    server = subprocess.Popen(["postgres", "-D", data, *(f"--{setting}" for setting in settings)], **options)
    test.addCleanup(server.wait, DEADLINE_S)
    test.addCleanup(server.send_signal, signal.SIGQUIT)
    wait_for("PostgreSQL", lambda: subprocess.run(["pg_isready", "--quiet"], env=env).returncode == 0)
    return env
