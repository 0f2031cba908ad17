"""Clusters whose certificates come from an external CA, against scripted nodes with certificates from `openssl`."""

from __future__ import annotations

import asyncio
import json
import os
import ssl
import subprocess
import tempfile
import unittest
from contextlib import closing
from pathlib import Path
from unittest import mock

from ruvector_cluster import Access, AsyncClient, Client, ConfigError, Untrusted
from ruvector_cluster.credentials import TOKEN_VARIABLE
from support.scripted import Reply, ScriptedNode
from support.waiting import DEADLINE_S

DOMAIN = "vec.test"
CONTROL = ["control.vec.test", "n1.control.vec.test"]
CA = ["basicConstraints=critical,CA:true"]


class ExternalCa(unittest.TestCase):
    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.dir = Path(folder.name)
        self.path = self.dir / "access.json"
        for patch in (mock.patch("ruvector_cluster.access.REREAD_EVERY_S", 0), mock.patch.dict(os.environ, {TOKEN_VARIABLE: ""})):
            patch.start()
            self.addCleanup(patch.stop)
        # Neither has a key usage, which strict verification would require.
        self.root = self.issue("root", "root", CA)
        self.intermediate = self.issue("intermediate", "intermediate", [*CA, "nameConstraints=critical,permitted;DNS:test"], "root")

    def issue(self, file: str, subject: str, extensions: list[str], issuer: str = "") -> str:
        command = f"openssl req -x509 -config /dev/null -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout {file}.key".split()
        command += ["-subj", f"/CN={subject}", "-out", f"{file}.crt", *(f"-addext={extension}" for extension in extensions)]
        if issuer:
            command += ["-CA", f"{issuer}.crt", "-CAkey", f"{issuer}.key"]
        subprocess.run(command, cwd=self.dir, check=True, capture_output=True, timeout=DEADLINE_S)
        return (self.dir / f"{file}.crt").read_text()

    def node(self, names: list[str], subject: str = "node") -> ScriptedNode:
        """Starts a node with these DNS names, and writes an access file for it."""
        extensions = ["extendedKeyUsage=serverAuth,clientAuth"]
        if names:
            extensions.append("subjectAltName=" + ",".join(f"DNS:{name}" for name in names))
        chain = self.issue("node", subject, extensions, "intermediate") + self.intermediate
        (self.dir / "node.crt").write_text(chain)
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(self.dir / "node.crt", self.dir / "node.key")
        node = ScriptedNode(lambda _: Reply(body={"revision": 7}), tls=tls)
        self.addCleanup(node.close)
        self.fields = {"urls": [f"https://{node.addr}"], "trust": DOMAIN, "ca_pem": self.root, "token": "secret"}
        self.write()
        return node

    def write(self, **changed: str) -> None:
        self.path.write_text(json.dumps({**self.fields, **changed}))

    def pause(self) -> int:
        with Client(access=self.path, timeout=DEADLINE_S, deadline=DEADLINE_S) as client:
            return client.pause()

    def pause_with_asyncio(self) -> int:
        async def run() -> int:
            async with AsyncClient(access=self.path, timeout=DEADLINE_S, deadline=DEADLINE_S) as client:
                return await client.pause()

        return asyncio.run(run())

    def test_a_node_is_trusted_through_the_root_or_the_intermediate(self) -> None:
        node = self.node([*CONTROL, "N1.Control.Vec.Test", "dashboard.vec.test", "*.other.test"])
        for ca_pem in (self.root, self.intermediate):
            self.write(ca_pem=ca_pem, trust=" Vec.Test. ")
            self.assertEqual([self.pause(), self.pause_with_asyncio()], [7, 7])
        self.assertEqual({asked.headers["authorization"] for asked in node.asked}, {"Bearer secret"})

    def test_a_certificate_without_exactly_one_identity_gets_no_request(self) -> None:
        for names, why in [
            (["*.vec.test"], "wildcard"),
            ([*CONTROL, "*.control.vec.test"], "wildcard"),
            ([], "lacks the DNS name control.vec.test"),
            (["control.vec.test"], "lacks the DNS name ID.control.vec.test"),
            ([*CONTROL, "n2.control.vec.test"], "more than one identity"),
            ([*CONTROL, "data.vec.test"], "more than one identity"),
            (["control.vec.test", "d1.data.vec.test"], "more than one identity"),
            (["www.test"], "does not name control.vec.test"),
        ]:
            node = self.node(names, subject="control.vec.test")
            for pause in (self.pause, self.pause_with_asyncio):
                with self.subTest(names=names), self.assertRaisesRegex(Untrusted, why):
                    pause()
            self.assertEqual(node.asked, [])

    def test_data_connections_check_the_identity_too(self) -> None:
        good, wildcard = self.node(["data.vec.test", "d1.data.vec.test"]), self.node(["*.vec.test"])
        access = Access.read(self.path)
        with closing(access.data_connection(good.addr)) as connection:
            connection.request("GET", "/v1/points/1")
            self.assertEqual(json.load(connection.getresponse()), {"revision": 7})
        with closing(access.data_connection(wildcard.addr)) as connection, self.assertRaisesRegex(ssl.SSLError, "wildcard"):
            connection.request("GET", "/v1/points/1")

    def test_running_clients_follow_their_file_to_a_domain(self) -> None:
        self.node(CONTROL)
        self.write(trust="t1", ca_pem=self.issue("built-in", "ruvector-cluster t1 CA 1", CA))

        async def run() -> None:
            async with AsyncClient(access=self.path) as asynchronous:
                with Client(access=self.path) as client:
                    self.assertRaises(Untrusted, client.pause)
                    with self.assertRaises(Untrusted):
                        await asynchronous.pause()
                    self.write()
                    self.assertEqual([client.pause(), await asynchronous.pause()], [7, 7])

        asyncio.run(run())

    def test_invalid_domains_and_roots_are_refused(self) -> None:
        self.node(CONTROL)
        domains = ["vec.", "10.0.0.1", "*.vec.test", "vec..test", "-vec.test", "a." * 90 + "test"]
        for name, value in [*(("trust", domain) for domain in domains), ("ca_pem", "")]:
            self.write(**{name: value})
            with self.subTest(value=value), self.assertRaisesRegex(ConfigError, f"`{name}`"):
                Access.read(self.path)
