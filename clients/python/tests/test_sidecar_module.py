"""`ruvector_cluster.sidecar` against a scripted sidecar. `serve` runs on a thread, except where its process is under test."""

from __future__ import annotations

import contextlib
import io
import json
import os
import socket
import sqlite3
import subprocess
import sys
import tempfile
import threading
import unittest
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any
from unittest import mock

import numpy as np
from ruvector_cluster import sidecar
from ruvector_cluster.sidecar import Index, Row, serve

TIMEOUT_S = 30


class Values(Index):
    def __init__(self, directory: Path, config: Any) -> None:
        self.directory, self.config = directory, config
        self.rows: dict[str, Row] = {}

    def apply(self, put: list[Row], remove: list[str]) -> Any:
        for key in remove:
            self.rows.pop(key, None)
        self.rows.update((row.key, row) for row in put)

    def query(self, query: Any) -> Any:
        return {key: row.value for key, row in self.rows.items()}


class Peer:
    """The sidecar's end of a connection."""

    def __init__(self, stream: socket.socket) -> None:
        stream.settimeout(TIMEOUT_S)
        self.stream = stream
        self.lines = stream.makefile("rb")

    def send(self, op: str, **fields: Any) -> None:
        self.stream.sendall(json.dumps({"op": op, **fields}).encode() + b"\n")

    def call(self, op: str, **fields: Any) -> Any:
        self.send(op, **fields)
        line = self.lines.readline()
        assert len(line) <= 16 << 20
        return json.loads(line.decode())

    def put(self, **values: Any) -> Any:
        return self.call("apply", put=[{"key": key, "stamp": "s", "value": value} for key, value in values.items()], remove=[])

    def finish(self) -> None:
        """Sends EOF, and waits for the program's."""
        self.stream.shutdown(socket.SHUT_WR)
        assert self.lines.read() == b""

    def close(self) -> None:
        self.lines.close()
        self.stream.close()


class SidecarCase(unittest.TestCase):
    def setUp(self) -> None:
        self.stack = contextlib.ExitStack()
        self.addCleanup(self.stack.close)
        self.directory = self.stack.enter_context(tempfile.TemporaryDirectory())
        self.listener = self.stack.enter_context(socket.socket(socket.AF_UNIX))
        self.listener.bind(f"{self.directory}/s")
        self.listener.listen()
        self.listener.settimeout(TIMEOUT_S)
        self.stack.enter_context(mock.patch.dict(os.environ, RUVECTOR_SOCKET=f"{self.directory}/s"))
        self.stderr = self.stack.enter_context(contextlib.redirect_stderr(io.StringIO()))

    def accept(self) -> Peer:
        return self.stack.enter_context(contextlib.closing(Peer(self.listener.accept()[0])))

    def greet(self) -> None:
        self.first = self.accept()
        self.assertEqual(json.loads(self.first.lines.readline()), {"protocol": 1, "source_hash": mock.ANY})

    def start(self, index: type[Index] = Values, **methods: Any) -> None:
        self.served = self.stack.enter_context(ThreadPoolExecutor()).submit(serve, type("Tested", (index,), methods))
        self.greet()

    def connect(self) -> Peer:
        self.first.send("connect")
        return self.accept()

    def open(self, config: Any = None) -> Peer:
        peer = self.connect()
        self.assertEqual(peer.call("open", dir=self.directory, config=config), {})
        return peer


class Calls(SidecarCase):
    def test_public_names(self) -> None:
        self.assertEqual(sidecar.__all__, ["Index", "Row", "serve"])

    def test_index_version_is_checked_and_sent(self) -> None:
        self.assertRaisesRegex(ValueError, "at most 64 bytes", serve, Values, index_version="é" * 33)
        self.assertRaisesRegex(TypeError, "a string or an integer", serve, Values, index_version=[1])
        self.stack.enter_context(ThreadPoolExecutor()).submit(serve, Values, index_version=2)
        self.assertEqual(json.loads(self.accept().lines.readline()), {"protocol": 1, "index_version": "2"})

    def test_source_hash_changes_with_an_imported_module(self) -> None:
        def source_hash(tokenizer: str) -> str:
            Path(self.directory, "tokenizer.py").write_text(tokenizer)
            program = "import tokenizer, ruvector_cluster.sidecar as sidecar; print(sidecar._source_hash())"
            search_path = os.pathsep.join([self.directory, *sys.path])
            return subprocess.check_output([sys.executable, "-B", "-c", program], env={"PYTHONPATH": search_path}, text=True)

        self.assertEqual(source_hash("fold = str"), source_hash("fold = str"))
        self.assertNotEqual(source_hash("fold = str"), source_hash("fold = str.lower"))

    def test_partitions_are_declared_only_for_a_query_that_takes_a_prefix(self) -> None:
        self.assertRaisesRegex(TypeError, "query must take .*prefix", serve, Values, partitions=True)
        index = type("Tested", (Values,), {"query": lambda self, query, prefix: prefix})
        self.stack.enter_context(ThreadPoolExecutor()).submit(serve, index, partitions=True)
        self.first = self.accept()
        self.assertEqual(json.loads(self.first.lines.readline()), {"protocol": 1, "source_hash": mock.ANY, "partitions": True})
        peer = self.open()
        self.assertEqual(peer.call("query", query=0, partition="é", prefix="é/"), {"result": "é/"})
        self.assertEqual(peer.call("query", query=0), {"result": ""})

    def test_only_apply_and_query_are_needed(self) -> None:
        self.start(Index, apply=lambda self, put, remove: None, query=lambda self, query: query)
        self.assertEqual(self.connect().call("validate", config=None, values=[1, None]), {})
        peer = self.open()
        self.assertEqual(peer.call("stamps"), {"rows": []})
        self.assertEqual(peer.put(a=1), {})
        self.assertEqual(peer.call("query", query=None, unknown=1), {"result": None})
        peer.finish()
        self.assertEqual(self.stderr.getvalue(), "")

    def test_each_connection_has_its_own_index(self) -> None:
        self.start()
        one, other = self.open(), self.open()
        one.put(a="é\u2028\n", b=None, c=3)
        one.call("apply", put=[], remove=["c", "absent"])
        self.assertEqual(one.call("query", query=0), {"result": {"a": "é\u2028\n", "b": None}})
        self.assertEqual(other.call("query", query=0), {"result": {}})

    def test_open_passes_directory_and_config(self) -> None:
        self.start(query=lambda self, query: [self.directory.name, self.config])
        self.assertEqual(self.open({"a": 1}).call("query", query=0), {"result": [Path(self.directory).name, {"a": 1}]})

    def test_index_stays_on_one_thread(self) -> None:
        class Sqlite(Values):
            def __init__(self, directory: Path, config: Any) -> None:
                self.db = sqlite3.connect(":memory:")

            def query(self, query: Any) -> Any:
                return self.db.execute("SELECT 1").fetchone()

            def close(self) -> None:
                self.db.close()

        self.start(Sqlite)
        for peer in [self.open(), self.open()]:
            self.assertEqual(peer.call("query", query=0), {"result": [1]})
            peer.finish()
        self.assertEqual(self.stderr.getvalue(), "")

    def test_indexes_run_concurrently(self) -> None:
        both = threading.Barrier(2, timeout=TIMEOUT_S)
        self.start(query=lambda self, query: both.wait())
        self.open().send("query", query=0)
        self.assertIn("result", self.open().call("query", query=0))

    def test_apply_returns_only_keys_of_put(self) -> None:
        returned = iter([["a"], (key for key in "aa"), [], "a", ["b"], [["a"]], 1])
        self.start(apply=lambda self, put, remove: next(returned))
        peer = self.open()
        self.assertEqual([peer.put(a=1)["rejected"] for _ in range(3)], [["a"], ["a"], []])
        for _ in range(4):
            self.assertIn("apply must return None or a list", peer.put(a=1)["error"])

    def test_validate_reports_the_first_bad_value(self) -> None:
        def validate(value: Any, config: Any) -> Any:
            if value["n"] > config:
                raise ValueError("too large")
            return value["n"] >= 0

        self.start(validate=staticmethod(validate))
        peer = self.connect()
        self.assertEqual(peer.call("validate", config=5, values=[{"n": 5}]), {})
        self.assertEqual(peer.call("validate", config=5, values=[{"n": 5}, {"n": 6}, {}]), {"error": "too large"})
        self.assertEqual(peer.call("validate", config=5, values=[{"n": -1}]), {"error": "validate returned False"})
        self.assertEqual(self.stderr.getvalue(), "")
        self.assertEqual(peer.call("validate", config=5, values=[{}]), {"error": "KeyError: 'n'"})
        self.assertIn("Traceback", self.stderr.getvalue())


class Stamps(SidecarCase):
    def pages(self, rows: list[list[str]]) -> int:
        self.start(stamps=lambda self: rows)
        peer = self.open()
        # An abandoned listing does not affect the next.
        peer.call("stamps")
        pages = [peer.call("stamps")]
        while "cursor" in pages[-1]:
            pages.append(peer.call("stamps", cursor=pages[-1]["cursor"]))
        self.assertTrue([row for page in pages for row in page["rows"]] == rows)
        return len(pages)

    def test_pages_by_count(self) -> None:
        self.assertEqual(self.pages([[str(n), "s"] for n in range(25_000)]), 3)

    def test_pages_by_bytes(self) -> None:
        self.assertEqual(self.pages([[f"{n:\1>512}", "s"] for n in range(6000)]), 3)

    def test_failed_listing_never_looks_complete(self) -> None:
        def stamps(self: Index) -> Iterator[tuple[str, Any]]:
            yield from ((str(n), "s") for n in range(10_001))
            yield "last", 7

        self.start(stamps=stamps)
        peer = self.open()
        cursor = peer.call("stamps")["cursor"]
        self.assertIn("pairs of strings, not ('last', 7)", peer.call("stamps", cursor=cursor)["error"])
        self.assertIn("expired", peer.call("stamps", cursor=cursor)["error"])


class Errors(SidecarCase):
    def test_any_exception_becomes_an_error(self) -> None:
        cases = [
            (ValueError("bad k"), "bad k"),
            (KeyError("k"), "KeyError: 'k'"),
            (AssertionError(), "AssertionError"),
            (SystemExit(3), "SystemExit: 3"),
            (ValueError("\ud800"), "\\ud800"),
            (ValueError("x" * 100_000), "x" * 1000 + "..."),
        ]

        def query(self: Index, query: int) -> None:
            raise cases[query][0]

        self.start(query=query)
        peer = self.open()
        for position, (_, text) in enumerate(cases):
            self.assertEqual(peer.call("query", query=position), {"error": text})

    def test_numpy_results_are_converted(self) -> None:
        self.start(query=lambda self, query: [np.float32(0.5), np.int64(2), np.bool_(True), np.eye(2), np.str_("a")])
        self.assertEqual(self.open().call("query", query=0), {"result": [0.5, 2, True, [[1, 0], [0, 1]], "a"]})

    def test_invalid_results_become_errors(self) -> None:
        circular: list[Any] = []
        circular.append(circular)
        cases = [
            (float("nan"), "NaN or an infinity"),
            (np.array([np.inf], "float32"), "NaN or an infinity"),
            ({1}, "type set"),
            ({(1, 2): 3}, "keys must be"),
            ("\ud800", "surrogates"),
            (circular, "Circular"),
            ("é" * (8 << 20), "the limit is 16777216"),
        ]
        self.start(query=lambda self, query: cases[query][0])
        peer = self.open()
        for position, (_, text) in enumerate(cases):
            self.assertIn(text, peer.call("query", query=position)["error"])

    def test_repeated_bad_query_prints_one_short_traceback(self) -> None:
        self.start(query=lambda self, query: {}[query])
        peer = self.open()
        for n in range(50):
            peer.call("query", query=f"{n:>10000}")
        self.assertEqual(self.stderr.getvalue().count("Traceback"), 1)
        self.assertLess(len(self.stderr.getvalue()), 3000)
        with mock.patch.object(sidecar, "_TRACEBACK_INTERVAL_S", 0):
            peer.call("query", query="k")
        self.assertEqual(self.stderr.getvalue().count("Traceback"), 2)

    def test_failed_open_can_be_repeated(self) -> None:
        self.start(__init__=lambda self, directory, config: config["missing"], query=lambda self, query: 1)
        peer = self.connect()
        self.assertEqual(peer.call("open", dir=self.directory, config={}), {"error": "KeyError: 'missing'"})
        self.assertEqual(peer.call("query", query=0), {"error": "query needs an open index"})
        self.assertEqual(peer.call("open", dir=self.directory, config={"missing": None}), {})
        self.assertEqual(peer.call("later"), {"error": "unknown op 'later'"})
        self.assertEqual(peer.call("query", query=0), {"result": 1})

    def test_incomplete_class_is_refused_at_startup(self) -> None:
        async def query(self: Index, query: Any) -> None: ...

        cases: list[tuple[Any, str]] = [
            (dict, "takes a subclass"),
            (Values(Path(), None), "takes a subclass"),
            (Index, "must define apply and query"),
            (type("T", (Values,), {"__init__": lambda self: None}), r"must take \(self, directory, config\)"),
            (type("T", (Values,), {"validate": lambda self, value, config: None}), "@classmethod"),
            (type("T", (Values,), {"query": query}), "must not be async"),
        ]
        for index, text in cases:
            with self.assertRaisesRegex(TypeError, text):
                serve(index)

    def test_start_without_a_sidecar_is_explained(self) -> None:
        os.environ["RUVECTOR_SOCKET"] += "-absent"
        with self.assertRaisesRegex(SystemExit, "cannot connect to the sidecar at .*-absent"):
            serve(Values)
        del os.environ["RUVECTOR_SOCKET"]
        with self.assertRaisesRegex(SystemExit, "ruvector-sidecar check --samples FILE -- "):
            serve(Values)


class Closing(SidecarCase):
    def test_first_connection_closes_every_index(self) -> None:
        closed: list[int] = []
        self.start(close=lambda self: closed.append(self.config))
        one, _, cut_off = self.open(1), self.open(2), self.open(3)
        one.finish()
        self.assertEqual(closed, [1])
        cut_off.stream.sendall(b'{"op":"app')
        self.first.close()
        self.served.result(TIMEOUT_S)
        self.assertEqual(sorted(closed), [1, 2, 3])
        self.assertEqual(self.stderr.getvalue(), "")

    def test_exception_in_close_does_not_end_the_program(self) -> None:
        self.start(close=lambda self: 1 / 0)
        self.open().finish()
        self.assertIn("ZeroDivisionError", self.stderr.getvalue())
        self.assertEqual(self.open().put(a=1), {})

    def test_hung_index_does_not_keep_the_process_alive(self) -> None:
        program = """
import threading
from ruvector_cluster import sidecar
class Hung(sidecar.Index):
    def apply(self, put, remove): pass
    def query(self, query):
        print("hanging")
        threading.Event().wait()
sidecar._EXIT_TIMEOUT_S = 0.1
sidecar.serve(Hung)
"""
        child = subprocess.Popen([sys.executable, "-c", program], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        self.stack.enter_context(child)
        self.stack.callback(child.kill)
        self.greet()
        self.open().send("query", query=0)
        assert child.stdout is not None
        self.assertEqual(child.stdout.readline(), "hanging\n")
        self.first.close()
        self.assertEqual(child.wait(TIMEOUT_S), 1)
        self.assertIn("an index did not close", child.stdout.read())
