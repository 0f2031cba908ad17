"""Backups of both kinds of data node to a real S3 server, and the manual's drill."""

from __future__ import annotations

import atexit
import json
import os
import re
import signal
import subprocess
import tempfile
import unittest
from contextlib import suppress
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

from ruvector_cluster import Client
from seaweed import ADMIN, BUCKET, READER, SECRET_MARK, Seaweed, forget_real_settings
from sidecars import Api, SidecarCluster
from support.cluster import REPOSITORY, Cluster, VectorCluster, program
from support.ports import _is_free
from support.waiting import DEADLINE_S, wait_for

SERVER: Seaweed  # Started by setUpModule, for all tests.
#: 2 MB in all. At SLOWLY, a backup takes 100 s, so it is still running when a test interrupts it.
ROWS = {f"row-{n}": {"text": os.urandom(1_000).hex()} for n in range(1_000)}
SLOWLY = ("--max-rate", "20kB")
COMMAND_TIMEOUT_S = 6 * DEADLINE_S


def setUpModule() -> None:
    global SERVER
    forget_real_settings()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    SERVER = Seaweed()
    atexit.register(SERVER.close)
    SERVER.start()


class Backups(unittest.TestCase):
    """The tests for each kind of node. They back up the collection `default`, each to its own prefix."""

    program_name: str
    cluster: Cluster
    api: Api

    @classmethod
    def start_cluster(cls, cluster: Cluster) -> None:
        cls.cluster = cluster
        cls.addClassCleanup(cluster.close)
        cluster.start()
        with Client(cluster.seeds) as client:
            addr = client.node("d1").addr
        cls.api = Api(lambda: HTTPConnection(addr, timeout=DEADLINE_S))

    def rows_of(self, collection: str) -> dict[str, Any]:
        raise NotImplementedError

    def setUp(self) -> None:
        self.prefix = self.id()
        self.target = f"s3://{BUCKET}/{self.prefix}"

    def spawn(self, command: str, *options: str, **variables: str) -> subprocess.Popen[str]:
        args = [str(program(self.program_name)), *command.split(), self.target, *options]
        if command in ("backup", "restore"):
            args += ["--url", self.cluster.seeds[0]]
        child = subprocess.Popen(args, env=SERVER.environment(**variables), stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        self.enterContext(child)
        self.addCleanup(child.kill)
        return child

    def finish(self, child: subprocess.Popen[str], code: int) -> str:
        output = child.communicate(timeout=COMMAND_TIMEOUT_S)[0]
        self.assertEqual(child.returncode, code, output)
        self.assertNotIn(SECRET_MARK, output)
        return output

    def succeeds(self, command: str, *options: str, **variables: str) -> str:
        return self.finish(self.spawn(command, *options, **variables), 0)

    def fails(self, command: str, *options: str, **variables: str) -> str:
        return self.finish(self.spawn(command, *options, **variables), 1)

    def assert_restores(self, collection: str, **variables: str) -> None:
        self.succeeds("backups verify", **READER, **variables)
        self.succeeds("restore", "--collection", "default", "--as", collection, **READER, **variables)
        self.assertTrue(wait_for("the restored rows", lambda: self.rows_of(collection)) == ROWS, "the restored rows differ")

    def start_slow_backup(self, *options: str, **variables: str) -> subprocess.Popen[str]:
        """Returns once the command has stored some rows."""
        before = SERVER.keys(self.prefix, ".rows")
        child = self.spawn("backup", "--collection", "default", *SLOWLY, *options, **variables)
        wait_for("a new file of rows", lambda: child.poll() is not None or SERVER.keys(self.prefix, ".rows") - before)
        if child.poll() is not None:
            self.fail(f"the backup ended early: {child.communicate()[0]}")
        return child

    def test_backup_resumes_after_the_command_and_the_server_are_killed(self) -> None:
        child = self.start_slow_backup()
        child.kill()
        self.finish(child, -signal.SIGKILL)
        stored = SERVER.keys(self.prefix, ".rows")

        child = self.start_slow_backup("--resume", AWS_MAX_ATTEMPTS="2")
        SERVER.kill()
        try:
            self.assertRegex(self.finish(child, 1), r"repeat the command.*cannot connect to 127\.0\.0\.1")
        finally:
            SERVER.start()
        self.assertFalse(SERVER.keys(self.prefix, "backup.json"))
        self.assertIn("incomplete", self.fails("restore", "--collection", "default", "--as", "early"))

        self.assertRegex(self.succeeds("backup", "--collection", "default", "--resume"), r"resuming .* with [1-9]")
        self.assertLess(stored, SERVER.keys(self.prefix, ".rows"))
        self.assert_restores("resumed")

    def test_repeated_backup_keeps_no_rows_from_before_its_start(self) -> None:
        child = self.start_slow_backup()
        child.kill()
        self.finish(child, -signal.SIGKILL)
        outdated = SERVER.keys(self.prefix, ".rows")
        self.assertIn("starts again", self.succeeds("backup", "--collection", "default"))
        self.assertFalse(outdated & SERVER.keys(self.prefix, ".rows"))
        self.assert_restores("repeated")

    def test_backup_to_a_directory_resumes_after_its_disk_was_full(self) -> None:
        self.target = self.enterContext(tempfile.TemporaryDirectory())
        if subprocess.run(["mount", "-t", "tmpfs", "-o", "size=512k", "tmpfs", self.target], capture_output=True).returncode:
            self.skipTest("needs the right to mount a tmpfs")
        self.addCleanup(subprocess.run, ["umount", self.target], check=True)
        self.assertRegex(self.fails("backup", "--collection", "default"), r"repeat the command.*the disk is full")
        subprocess.run(["mount", "-o", "remount,size=16m", self.target], check=True)
        self.succeeds("backup", "--collection", "default", "--resume")
        self.assertEqual(list(Path(self.target).rglob(".*")), [], "temporary files remain")
        self.assert_restores("roomy")

    def test_wrong_settings_are_named(self) -> None:
        for words, variables in [
            ("does not know the access key", {"AWS_ACCESS_KEY_ID": "MADEUPOTHER"}),
            ("the secret key is wrong", {"AWS_SECRET_ACCESS_KEY": "MADEUP-other"}),
            ("its certificate is not trusted", {"AWS_ENDPOINT_URL": SERVER.https_url}),
            ("it does not use TLS", {"AWS_ENDPOINT_URL": SERVER.url.replace("http", "https")}),
            ("cannot read AWS_CA_BUNDLE", {"AWS_CA_BUNDLE": SERVER.root_certificate + ".missing"}),
        ]:
            for command in ("backup", "restore", "backups list"):
                with self.subTest(words, command=command):
                    self.assertIn(words, self.fails(command, RUST_LOG="trace", **variables))
        self.assertIn("access is denied", self.fails("backup", **READER))
        self.assertFalse(SERVER.keys(self.prefix))
        self.succeeds("backup", "--help", AWS_SESSION_TOKEN="MADEUP-token")

    def test_missing_bucket_is_named(self) -> None:
        self.target = "s3://no-such-bucket/daily"
        for command in ("backup", "restore", "backups list", "backups verify"):
            self.assertIn("the bucket does not exist", self.fails(command))

    def test_keep_deletes_only_the_files_of_old_backups(self) -> None:
        def back_up() -> list[str]:
            self.succeeds("backup", "--collection", "default", "--keep", "2")
            return [backup["id"] for backup in json.loads(self.succeeds("backups list", "--json"))["backups"]]

        [first] = back_up()
        note = f"{self.prefix}/{first}/note.txt"
        SERVER.put(note, "not part of the backup")
        [_, second] = back_up()
        self.assertEqual(back_up()[:-1], [second])
        self.assertEqual(SERVER.keys(f"{self.prefix}/{first}"), {note})
        self.assertEqual(len(back_up()), 2)
        self.assertFalse(SERVER.keys(f"{self.prefix}/{second}"))
        self.assert_restores("newest")

    def test_verify_names_a_damaged_object(self) -> None:
        self.succeeds("backup", "--collection", "default")
        key = min(SERVER.keys(self.prefix, ".rows"))
        SERVER.put(key, "damaged")
        self.assertIn(key, self.fails("backups verify"))

    def test_https_with_an_rsa_chain_and_an_unusual_prefix(self) -> None:
        self.target += "//my backups/é+100%/"
        keys = {name: f"{value}\n" for name, value in ADMIN.items()}
        self.succeeds("backup", "--collection", "default", AWS_ENDPOINT_URL=SERVER.https_url, AWS_CA_BUNDLE=SERVER.root_certificate, **keys)
        self.assertIn(f"{self.prefix}/my backups/é+100%/backup.json", SERVER.keys(self.prefix))
        # This variable replaces the file of the system's CAs.
        self.assert_restores("secure", AWS_ENDPOINT_URL=SERVER.https_url, SSL_CERT_FILE=SERVER.root_certificate)
        other_name = SERVER.https_url.replace("127.0.0.1", "localhost")
        self.assertIn("its certificate is not valid", self.fails("backups list", AWS_ENDPOINT_URL=other_name, AWS_CA_BUNDLE=SERVER.root_certificate))


class VectorNodes(Backups):
    program_name = "vector-node"

    @classmethod
    def setUpClass(cls) -> None:
        cls.start_cluster(VectorCluster())
        points = [{"id": key, "vector": [1, 0, 0], "metadata": value} for key, value in ROWS.items()]
        cls.api.call_with_retries("POST", "vectors", {"points": points})

    def rows_of(self, collection: str) -> dict[str, Any]:
        rows: dict[str, Any] = {}
        request: dict[str, Any] = {"limit": 1_000, "with": ["metadata"]}
        while request.get("cursor", "") is not None:
            page = self.api.of(collection).call("POST", "scroll", request)
            rows.update((point["id"], point["metadata"]) for point in page["points"])
            request["cursor"] = page["next_cursor"]
        return rows


class Sidecars(Backups):
    program_name = "ruvector-sidecar"

    @classmethod
    def setUpClass(cls) -> None:
        cls.start_cluster(SidecarCluster(nodes=2))
        cls.api.write_with_retries(ROWS)

    def rows_of(self, collection: str) -> dict[str, Any]:
        return self.api.of(collection).rows()


# Otherwise unittest would also run the base class.
del Backups


class Manual(unittest.TestCase):
    def test_drill_restores_from_nothing_but_the_bucket(self) -> None:
        # Otherwise the page's commands would change someone else's cluster.
        ports = [base + n for base in (7_000, 7_100, 8_000) for n in range(10)]
        wait_for("the manual's ports to be free", lambda: all(map(_is_free, ports)))
        page = (REPOSITORY / "docs/operating/backups.md").read_text()
        script = "".join(re.findall(r"^ *```sh\n(.*?)^ *```", page, re.MULTILINE | re.DOTALL))
        folder = self.enterContext(tempfile.TemporaryDirectory(prefix="ruvector-drill."))
        path = f"{program('vector-node').parent}:{os.environ['PATH']}"
        environment = SERVER.environment(BACKUP_TARGET=f"s3://{BUCKET}/drill", TMPDIR=folder, PATH=path)
        log = Path(folder) / "drill.log"
        with log.open("w") as output:
            shell = subprocess.Popen(
                ["bash", "-exc", script], cwd=REPOSITORY, env=environment, stdin=subprocess.DEVNULL, stdout=output, stderr=output, process_group=0
            )
        try:
            with suppress(subprocess.TimeoutExpired):
                shell.wait(2 * COMMAND_TIMEOUT_S)
        finally:
            with suppress(ProcessLookupError):
                os.killpg(shell.pid, signal.SIGKILL)
        self.assertEqual(shell.wait(), 0, log.read_text()[-8_000:])
        self.assertNotIn(SECRET_MARK, log.read_text())
        self.assertTrue(SERVER.keys("drill", ".rows"), "the page did not use the bucket")
