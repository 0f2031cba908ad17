"""A secure cluster of sidecars: TLS, tokens and roles."""

from __future__ import annotations

import itertools
import json
import ssl
import unittest
from http.client import HTTPConnection, HTTPSConnection
from pathlib import Path

from data_node import examples
from ruvector_cluster import Access
from sidecars import OPENAPI, SCRIPTED_INDEX, Api, write_request
from support.cluster import program
from support.secure import SecureCluster
from support.waiting import DEADLINE_S, wait_for

ROLES = ("reader", "operator", "writer", "admin")
#: The roles that each `x-needs` of the OpenAPI document admits. None stands for a request without a token.
ADMITTED = {"Anyone": (None, *ROLES), "Routing": ROLES, "Reader": ROLES, "Writer": ("writer", "admin"), "Admin": ("admin",)}
ROWS = {"a": 1}
_numbers = itertools.count()


class SecureSidecars(SecureCluster):
    def _data_args(self, name: str, addr: str) -> list[str]:
        args = [str(program("ruvector-sidecar")), "store", "--layout", "test", "--node-id", name, "--listen", addr]
        return [*args, "--data-dir", str(self.path(name)), "--access", str(self.path("sec/join.json")), "--", *SCRIPTED_INDEX]


class Security(unittest.TestCase):
    cluster: SecureSidecars
    addrs: list[str]
    admin: Api

    @classmethod
    def setUpClass(cls) -> None:
        cls.cluster = SecureSidecars(data=2)
        cls.addClassCleanup(cls.cluster.close)
        for process in [*cls.cluster.control.values(), *cls.cluster.data.values()]:
            process.start()
        cls.cluster.wait_until_healthy()
        cls.addrs = [node.args[node.args.index("--listen") + 1] for node in cls.cluster.data.values()]
        for addr in cls.addrs:
            wait_for("the node", cls.api(cls.cluster.admin, addr).is_ready)
        cls.admin = cls.api(cls.cluster.admin, cls.addrs[0])

    @staticmethod
    def api(access_file: Path, addr: str) -> Api:
        access = Access.read(access_file)
        return Api(lambda: access.data_connection(addr, DEADLINE_S))

    def api_of(self, role: str) -> Api:
        api = self.api(self.cluster.token(f"token{next(_numbers)}", role), self.addrs[0])
        wait_for("the node to know the token", lambda: api.send("GET", "info").status == 200)
        return api

    def assert_has_exactly_its_rights(self, api: Api, role: str | None) -> None:
        for path, operations in json.loads(OPENAPI.read_text())["paths"].items():
            for method, operation in operations.items():
                with self.subTest(role=role, method=method, path=path):
                    self.admin.write(ROWS)
                    body = next(iter(examples(operation.get("requestBody", {})).values()), None)
                    status = api.send(method.upper(), path.format(key="a", collection="default"), body).status
                    if role in ADMITTED[operation["x-needs"]]:
                        self.assertIn(status, (200, 204))
                    else:
                        self.assertEqual(status, 403 if role else 401)
                        self.assertEqual(self.admin.get("a"), ROWS["a"])

    def test_each_role_has_the_rights_that_the_openapi_document_gives_it(self) -> None:
        for role in ROLES:
            self.assert_has_exactly_its_rights(self.api_of(role), role)

    def test_key_that_is_named_like_a_read_gives_a_reader_no_delete(self) -> None:
        api = self.api_of("reader")
        for each in (api, api.of("default"), api.of("query")):
            for key in ("query", "scroll"):
                self.assertEqual(each.send("DELETE", f"rows/{key}").status, 403)
        self.assertEqual(api.of("query").send("POST", "rows", write_request({"c": 3})).status, 403)

    def test_all_nodes_answer_queries_over_tls(self) -> None:
        self.admin.write({f"k{number}": number for number in range(20)})
        for addr in self.addrs:
            self.assertEqual(self.api(self.cluster.admin, addr).indexed(), self.admin.rows())

    def test_without_a_token_only_the_probes_answer(self) -> None:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        anonymous = Api(lambda: HTTPSConnection(self.addrs[0], timeout=DEADLINE_S, context=context))
        self.assert_has_exactly_its_rights(anonymous, None)

    def test_without_tls_no_row_is_served(self) -> None:
        plain = Api(lambda: HTTPConnection(self.addrs[0], timeout=DEADLINE_S))
        self.assertIn(plain.send("GET", "rows/a").status, (400, 401, 403, 426))
