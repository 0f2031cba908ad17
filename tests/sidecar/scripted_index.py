"""A program for `ruvector-sidecar` that misbehaves on demand. It speaks the bare protocol, so that it can also violate it.

Three things steer it:
- The file `fault` in `--control`, which it reads before each call to an index. See `_inject`.
- The values, queries and configs, if they are objects with the field `do`.
- `--bug`, which breaks the contract in a way that `ruvector-sidecar check` must find.

It appends each call to the file `calls` in `--control`, and reads its index version from the file `version` there.
It declares that it filters by partition, unless that version is `released`.
"""

from __future__ import annotations

import argparse
import json
import os
import socket
import subprocess
import threading
import time
from collections import Counter
from contextlib import suppress
from pathlib import Path
from typing import Any

#: Longer than any timeout of the tests. It is finite, so that an interrupted run leaves no process behind.
_HANG_S = 120.0
_POLL_INTERVAL_S = 0.05

_parser = argparse.ArgumentParser()
_parser.add_argument("--control", type=Path)
_parser.add_argument("--persistent", action="store_true")
_FILTER_BUGS = ("ignores-prefix", "omits-separator", "ignores-case", "filters-last")
_WEAR_BUGS = ("wears-by-puts", "wears-by-removals")
_ROW_BUGS = ("ignores-deletes", "keeps-first-stamp", "keeps-first-value", "shares-rows")
_parser.add_argument("--bug", choices=(*_ROW_BUGS, "never-exits", *_WEAR_BUGS, *_FILTER_BUGS))
_options = _parser.parse_args()

#: The stamp and the value of each key.
Rows = dict[str, tuple[str, Any]]
_shared_rows: Rows = {}


def _fault() -> str:
    return _read("fault")


def _read(name: str) -> str:
    try:
        return str((_options.control / name).read_text()) if _options.control else ""
    except FileNotFoundError:
        return ""


def _record(call: dict[str, Any]) -> None:
    if _options.control:
        with open(_options.control / "calls", "ab", buffering=0) as calls:
            calls.write(json.dumps(call).encode() + b"\n")


def _action(item: Any) -> Any:
    return item.get("do") if isinstance(item, dict) else None


def _inject(fault: Any, connection: socket.socket) -> None:
    if fault == "crash":
        os._exit(3)
    elif fault == "delayed crash":
        time.sleep(0.3)
        os._exit(3)
    elif fault == "hang":
        time.sleep(_HANG_S)
    elif fault == "wait":
        _record({"op": "wait"})
        while _fault() == "waiting":
            time.sleep(_POLL_INTERVAL_S)
    elif fault == "garbage":
        connection.sendall(b"\xff\x00 this is not JSON\n")
    elif fault == "flood":
        while True:
            connection.sendall(b"x" * 65_536)
    elif fault == "error":
        raise ValueError("the program was asked for an error")


class Index:
    """Serves one connection."""

    def __init__(self, connection: socket.socket) -> None:
        self._connection = connection
        self._rows: Rows = _shared_rows if _options.bug == "shares-rows" else {}
        #: Queries miss a key that was put or removed too often.
        self._wear: Counter[str] = Counter()
        self._config: Any = None
        self._file: Path | None = None

    def serve(self) -> None:
        with suppress(OSError), self._connection, self._connection.makefile("rb") as lines:
            for line in lines:
                self._connection.sendall(json.dumps(self._respond(json.loads(line))).encode() + b"\n")
        if self._file:
            _record({"op": "close", "dir": str(self._file.parent)})

    def _respond(self, request: dict[str, Any]) -> Any:
        try:
            if request["op"] != "validate":
                _inject(_fault(), self._connection)
            return getattr(self, f"_{request['op']}")(request)
        except ValueError as error:
            return {"error": str(error)}

    def _validate(self, request: dict[str, Any]) -> Any:
        for action in map(_action, request["values"]):
            if isinstance(action, str) and action.endswith(" in validate"):
                _inject(action.split()[0], self._connection)
        return {}

    def _open(self, request: dict[str, Any]) -> Any:
        _inject(_action(request["config"]), self._connection)
        while _fault() == "never opens":
            time.sleep(_POLL_INTERVAL_S)
        self._config, self._file = request["config"], Path(request["dir"]) / "rows.json"
        if _options.persistent and self._file.exists():
            self._rows.update(json.loads(self._file.read_text()))
        _record({"op": "open", "dir": request["dir"], "config": self._config})
        return {}

    def _stamps(self, request: dict[str, Any]) -> Any:
        """Returns small pages, so that the sidecar has to follow the cursor."""
        keys = sorted(key for key in list(self._rows) if key > (request.get("cursor") or "")) if _options.persistent else []
        page = {"rows": [[key, self._rows[key][0]] for key in keys[:50]]}
        return {**page, "cursor": keys[49]} if len(keys) > 50 else page

    def _apply(self, request: dict[str, Any]) -> Any:
        rejected = []
        if _options.bug in _WEAR_BUGS:
            self._wear.update(request["remove"] if _options.bug == "wears-by-removals" else [row["key"] for row in request["put"]])
        for row in request["put"]:
            if _action(row["value"]) == "reject":
                self._rows.pop(row["key"], None)
                rejected.append(row["key"])
            else:
                self._put(row["key"], row["stamp"], row["value"])
        for key in request["remove"] if _options.bug != "ignores-deletes" else ():
            self._rows.pop(key, None)
        if (fault := _fault()).startswith("slow "):
            time.sleep(float(fault.split()[1]) * len(request["put"]))
        if _options.persistent and self._file:
            unfinished = self._file.with_suffix(".part")
            unfinished.write_text(json.dumps(dict(self._rows)))
            unfinished.replace(self._file)
        _record({"op": "apply", "put": [row["key"] for row in request["put"]], "remove": request["remove"]})
        return {"rejected": rejected}

    def _put(self, key: str, stamp: str, value: Any) -> None:
        _inject(_action(value), self._connection)
        old_stamp, old_value = self._rows.get(key, (stamp, value))
        self._rows[key] = (old_stamp if _options.bug == "keeps-first-stamp" else stamp, old_value if _options.bug == "keeps-first-value" else value)

    def _query(self, request: dict[str, Any]) -> Any:
        """Returns all rows as hits, unless the query says otherwise. A value that is a number is its row's score."""
        query = request["query"]
        _inject(_action(query), self._connection)
        if _action(query) == "spawn":
            return {"result": subprocess.Popen(["sleep", str(_HANG_S)], stdin=subprocess.DEVNULL).pid}
        if _action(query) == "describe":
            return {"result": {"node": _options.control.name, "config": self._config, "query": query}}
        if _action(query) == "respond":
            return query["with"]
        rows = sorted(dict(self._rows).items())[: 3 if _options.bug == "filters-last" else None]
        rows = [row for row in rows if _is_selected(row[0], request) and self._wear[row[0]] <= 64]
        return {"result": [{"key": key, "score": value if type(value) in (int, float) else 0, "value": value} for key, (_, value) in rows]}


def _is_selected(key: str, request: dict[str, Any]) -> bool:
    prefix = request.get("partition" if _options.bug == "omits-separator" else "prefix", "")
    if _options.bug == "ignores-case":
        key, prefix = key.lower(), prefix.lower()
    return key.startswith(prefix) or _options.bug == "ignores-prefix"


def _connect() -> socket.socket:
    connection = socket.socket(socket.AF_UNIX)
    connection.connect(os.environ["RUVECTOR_SOCKET"])
    return connection


def main() -> None:
    if _fault() == "never starts":
        os._exit(3)
    first = _connect()
    declared = {} if _read("version") == "released" else {"partitions": True}
    first.sendall(json.dumps({"protocol": 1, "index_version": _read("version") or None, **declared}).encode() + b"\n")
    with suppress(OSError):
        for _ in first.makefile("rb"):
            threading.Thread(target=Index(_connect()).serve, daemon=True).start()
    if _options.bug == "never-exits" or _fault() == "never exits":
        time.sleep(_HANG_S)
    _record({"op": "exit"})


if __name__ == "__main__":
    main()
