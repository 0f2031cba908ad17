"""The program that `chaos --sidecars` runs under each sidecar: an exact vector index on the bare protocol.

Usage: index.py NODE [BUG]. The chaos binary embeds this file.

An index is a dictionary, and a log of its changes that is never synced. Any prefix of the log is an earlier state, so the
runner rolls an index back by truncating its log. A value is a point of vector-node: {id, vector, metadata?}.

Query                  | Result
---------------------- | ------------------------------------------------------------------
{keys}                 | a hit for each of these keys that the index has
{vector, k, metadata?} | the k nearest hits; with `metadata: true`, only points that have any
{dump: true}           | {node, rows}: the whole index, and the node that has it

For `--broken-collection`, the config {index: "broken"} fails `open`. A value with {fault: "apply"} fails `apply`, and one with
{fault: "query"} slows the searches of its index.
"""

from __future__ import annotations

import json
import math
import os
import socket
import sys
import threading
import time
import zlib
from pathlib import Path
from typing import Any

NODE = sys.argv[1]
BUG = sys.argv[2] if len(sys.argv) > 2 else None
# Small pages, so that `stamps` needs its cursor.
STAMPS_PER_PAGE = 16
# Longer than the sidecar's call timeout.
SLOW_QUERY_S = 7


def has_bug(name: str, stamp: str) -> bool:
    """Whether the bug affects this version of a row. It affects one version in 8."""
    return BUG == name and zlib.crc32(stamp.encode()) % 8 == 0


class Index:
    def __init__(self, directory: str) -> None:
        self.rows: dict[str, tuple[str, Any]] = {}
        path = Path(directory, "changes.jsonl")
        log = path.read_bytes() if path.exists() else b""
        # A kill may tear the last line. Any other damage fails `open`, so the sidecar has to empty the directory.
        intact = log[: log.rfind(b"\n") + 1]
        for line in intact.splitlines():
            self.change(*json.loads(line))
        self.log = path.open("ab", buffering=0)
        self.log.truncate(len(intact))

    def change(self, key: str, stamp: str | None, value: Any) -> None:
        if stamp is None:
            self.rows.pop(key, None)
        else:
            self.rows[key] = (stamp, value)

    def stamps(self, cursor: str | None) -> dict[str, Any]:
        keys = sorted(key for key in self.rows if cursor is None or key > cursor)[:STAMPS_PER_PAGE]
        page = {"rows": [[key, self.rows[key][0]] for key in keys]}
        return {**page, "cursor": keys[-1]} if len(keys) == STAMPS_PER_PAGE else page

    def apply(self, put: list[dict[str, Any]], remove: list[str]) -> None:
        if any(row["value"].get("fault") == "apply" for row in put):
            raise ValueError("a row is broken")
        put = [row for row in put if not has_bug("drops-writes", row["stamp"])]
        remove = [key for key in remove if key in self.rows and not has_bug("drops-deletes", self.rows[key][0])]
        changes: list[tuple[str, str | None, Any]] = [(row["key"], row["stamp"], row["value"]) for row in put]
        changes.extend((key, None, None) for key in remove)
        for change in changes:
            self.change(*change)
            self.log.write(json.dumps(change).encode() + b"\n")

    def query(self, query: dict[str, Any], prefix: str) -> Any:
        if "dump" in query:
            return {"node": NODE, "rows": {key: value for key, (_, value) in self.rows.items()}}
        if "keys" in query:
            return [{**self.rows[key][1], "key": key, "score": 0} for key in query["keys"] if key in self.rows and key.startswith(prefix)]
        hits = [
            {**value, "key": key, "score": math.dist(value["vector"], query["vector"])}
            for key, (_, value) in self.rows.items()
            if key.startswith(prefix) and ("metadata" in value or not query.get("metadata"))
        ]
        if any(hit.get("fault") == "query" for hit in hits):
            time.sleep(SLOW_QUERY_S)
        return sorted(hits, key=lambda hit: hit["score"])[: query["k"]]


class Session:
    """One connection, and the index that it has opened."""

    def __init__(self) -> None:
        self.index: Index | None = None

    def respond(self, request: dict[str, Any]) -> dict[str, Any]:
        op = request["op"]
        if op == "validate":
            return {}
        if op == "open":
            if (request["config"] or {}).get("index") == "broken":
                raise ValueError("the config is broken")
            self.index = Index(request["dir"])
            return {}
        if self.index is None:
            raise ValueError(f"{op} before open")
        if op == "stamps":
            return self.index.stamps(request.get("cursor"))
        if op == "apply":
            self.index.apply(request["put"], request["remove"])
            return {}
        prefix = "" if BUG == "ignores-partition" else request.get("prefix", "")
        return {"result": self.index.query(request["query"], prefix)}

    def serve(self, connection: socket.socket) -> None:
        with connection, connection.makefile("rb") as lines:
            try:
                for line in lines:
                    try:
                        response = self.respond(json.loads(line))
                    except Exception as error:
                        response = {"error": repr(error)}
                    connection.sendall(json.dumps(response).encode() + b"\n")
            except ConnectionError:
                pass
        if self.index is not None:
            self.index.log.close()


def connect() -> socket.socket:
    connection = socket.socket(socket.AF_UNIX)
    connection.connect(os.environ["RUVECTOR_SOCKET"])
    return connection


def main() -> None:
    try:
        first = connect()
        first.sendall(b'{"protocol":1,"partitions":true}\n')
        for _ in first.makefile("rb"):
            threading.Thread(target=Session().serve, args=(connect(),), daemon=True).start()
    except (ConnectionError, FileNotFoundError):
        # The sidecar was killed.
        pass


if __name__ == "__main__":
    main()
