"""Processes, folders and clusters that end with their test. Run the tests by scripts/test-deploy.sh."""

import http.client
import json
import os
import runpy
import signal
import ssl
import subprocess
import sys
import tempfile
import time
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
DEPLOY = ROOT / "deploy"
BIN = Path(os.environ["RUVECTOR_CLUSTER_BIN"])
CLI = BIN / "ruvector-cluster"
# For a sidecar. It takes one argument: a file that keeps it from starting.
PROGRAM = [sys.executable, str(Path(__file__).with_name("program.py"))]
# Many times what any wait takes on two busy cores.
DEADLINE_S = 120
# The developer's own cluster must stay out of reach.
ENV = {name: value for name, value in os.environ.items() if not name.startswith("RUVECTOR_CLUSTER_")}

PortPair = runpy.run_path(str(ROOT / "clients/python/tests/support/ports.py"))["PortPair"]


def run(*command, code=0, env=ENV, timeout=DEADLINE_S, **options):
    """Returns the output of a command, which has to exit with `code`."""
    command = [str(word) for word in command]
    options = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, **options}
    done = subprocess.run(command, env=env, text=True, timeout=timeout, **options)
    assert done.returncode == code, f"{' '.join(command)}: exit {done.returncode}\n{done.stdout}{done.stderr or ''}"
    return done.stdout


def wait_for(what, condition):
    """Returns the first true result. Until then, connections and assertions may fail."""
    deadline = time.monotonic() + DEADLINE_S
    while True:
        try:
            if last := condition():
                return last
        except (OSError, http.client.HTTPException, AssertionError) as error:
            last = error
        assert time.monotonic() < deadline, f"waited {DEADLINE_S} s for {what}: {last}"
        time.sleep(0.2)


def replaced(text, replacements):
    """Edits a shipped file as its user would. Fails if the file lacks a text, so that no example address stays in it."""
    for old, new in replacements.items():
        assert old in text, f"{old!r} is missing in\n{text}"
        text = text.replace(old, str(new))
    return text


class Endpoint:
    """An HTTP server; with `ca_pem`, one that has a certificate for `name`."""

    def __init__(self, addr, ca_pem=None, name=None, token=None):
        self.addr, self.name = addr, name
        self.tls = ca_pem and ssl.create_default_context(cadata=ca_pem)
        self.headers = {"Authorization": f"Bearer {token}"} if token else {}

    def open(self, path, method="GET", body=None, headers=()):
        connection = http.client.HTTPConnection(self.addr, timeout=DEADLINE_S)
        try:
            connection.connect()
            if self.tls:
                connection.sock = self.tls.wrap_socket(connection.sock, server_hostname=self.name)
            headers = {"Connection": "close", "Content-Type": "application/json", **self.headers, **dict(headers)}
            connection.request(method, path, body and json.dumps(body), headers)
            return connection.getresponse()
        finally:
            # The response holds the socket open by itself.
            if connection.sock:
                connection.sock.close()

    def text(self, path, *request, status=200, **options):
        with self.open(path, *request, **options) as response:
            text = response.read().decode()
        assert response.status == status, f"{self.addr}{path}: {response.status} {text}"
        return text

    def json(self, *request, **options):
        return json.loads(self.text(*request, **options))

    def wait_until_healthy(self):
        def is_healthy():
            health = self.json("/v1/health")
            assert health["status"] == "healthy", health
            return True

        wait_for("a healthy cluster", is_healthy)


def endpoint(addr, kind, access):
    """A control node or a data node, of an open cluster if `access` is None."""
    if not access:
        return Endpoint(addr)
    return Endpoint(addr, access["ca_pem"], f"{kind}.{access['trust']}", access["token"])


def kill(process):
    if process.poll() is None:
        os.killpg(process.pid, signal.SIGKILL)
        process.wait()


class Case(unittest.TestCase):
    """A test with a folder of its own. If it fails, it prints the end of each log."""

    def run(self, result=None):
        # unittest skips its cleanups after Ctrl-C, and SIGTERM would skip everything.
        signal.signal(signal.SIGTERM, signal.default_int_handler)
        before = len(result.failures + result.errors)
        with tempfile.TemporaryDirectory(prefix="ruvector-deploy.") as folder:
            self.dir = Path(folder)
            try:
                super().run(result)
            finally:
                self.doCleanups()
            if len(result.failures + result.errors) > before:
                for log in sorted(self.dir.glob("*.log")):
                    print(f"-- {log.name}", *log.read_text().splitlines()[-10:], sep="\n")
        return result

    def free_addr(self):
        pair = PortPair()
        self.addCleanup(pair.close)
        return pair.addr

    def write(self, name, text):
        path = self.dir / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        return path

    def start(self, name, *command, env=ENV):
        with open(self.dir / f"{name}.log", "a") as log:
            process = subprocess.Popen(command, env=env, stdout=log, stderr=log, start_new_session=True)
        self.addCleanup(kill, process)
        return process

    def init_security(self, urls):
        """Makes the folder `sec`, and returns the admin's access."""
        run(CLI, "security", "init", "--out", self.dir / "sec", "--url", urls)
        return json.loads((self.dir / "sec/admin.json").read_text())


class CompanyCa:
    """The CA of scripts/trial-ca.sh, for a cluster with the domain `trust`."""

    def __init__(self, case, trust):
        self.case, self.trust, self.dir = case, trust, case.dir / "ca"
        run(ROOT / "scripts/trial-ca.sh", self.dir, trust.split(".", 1)[1])

    def sign(self, folder, *request):
        """Writes a new key, its certificate and the root into `folder`. `request` has options of `openssl req`."""
        folder.mkdir(parents=True, exist_ok=True)
        key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-noenc", "-keyout", folder / "tls.key"]
        csr = run("openssl", "req", "-new", *key, *request)
        (folder / "tls.crt").write_text(run(ROOT / "scripts/trial-ca.sh", self.dir, input=csr))
        (folder / "ca.pem").write_text((self.dir / "root.pem").read_text())

    def issue(self, kind, name):
        """Signs what `security request` asks for, into `tls/NAME`. Returns the node's four options."""
        folder = self.case.dir / "tls" / name
        self.sign(folder, "-config", self.case.write("request.cnf", run(CLI, "security", "request", kind, name, "--trust", self.trust)))
        return ["--trust", self.trust, "--ca-file", folder / "ca.pem", "--cert-file", folder / "tls.crt", "--key-file", folder / "tls.key"]


class Cluster:
    """Three control nodes and some data nodes. `addresses` maps those of the shipped examples to theirs.

    The data nodes are sidecars if they have a `program`. A secure cluster uses the built-in CA, unless it has a `CompanyCa`.
    """

    def __init__(self, case, *, secure, data_nodes, program=None, ca=None):
        control = {f"10.0.0.{n + 1}:7000": case.free_addr() for n in range(3)}
        data = {f"10.0.0.{n + 11}:7100": case.free_addr() for n in range(data_nodes)}
        seeds = ",".join(control.values())
        self.addresses = {**control, **data}
        self.access = case.init_security(seeds) if secure and not ca else None
        self.processes, self.commands = {}, {}

        def start(kind, addresses, *command, last=()):
            for n, addr in enumerate(addresses, 1):
                name = f"{'n' if kind == 'control' else 'd'}{n}"
                options = ["--node-id", name, "--listen", addr, "--data-dir", case.dir / name]
                self.commands[name] = [*command, *options, *(ca.issue(kind, name) if ca else []), *last]
                self.processes[name] = case.start(name, *self.commands[name])

        # Slow elections, so that a busy machine keeps its leader.
        options = ["--seeds", seeds, "--num-shards", "4", "--election-timeout", "1s", "--raft-heartbeat", "100ms"]
        start("control", control.values(), CLI, "server", *options, *(["--security-dir", case.dir / "sec/control"] if self.access else []))
        for addr in control.values():
            wait_for("a ready control node", lambda addr=addr: endpoint(addr, "control", self.access).text("/readyz") is not None)
        options = ["--access", case.dir / "sec/join.json"] if self.access else ["--coordinators", seeds]
        if ca:
            create = [CLI, "tokens", "create", "admin", "--role", "admin", "--url", seeds, *ca.issue("control", "operator")]
            self.access = json.loads(case.write("sec/admin.json", wait_for("the first token", lambda: run(*create))).read_text())
        self.control = [endpoint(addr, "control", self.access) for addr in control.values()]
        self.data = [endpoint(addr, "data", self.access) for addr in data.values()]
        if program:
            start("data", data.values(), BIN / "ruvector-sidecar", "store", "--layout", "keys", *options, last=["--", *program])
        else:
            start("data", data.values(), BIN / "vector-node", "--dimensions", "3", *options)
        if data:
            self.control[0].wait_until_healthy()
