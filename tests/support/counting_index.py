"""A sidecar's program that accepts any value. A query returns the number of a shard's rows, or the keys of its partition."""

from __future__ import annotations

import json
import os
import socket
import threading


def connect() -> socket.socket:
    connection = socket.socket(socket.AF_UNIX)
    connection.connect(os.environ["RUVECTOR_SOCKET"])
    return connection


def serve_index() -> None:
    stamps: dict[str, str] = {}
    with connect() as connection, connection.makefile("rb") as lines:
        for request in map(json.loads, lines):
            stamps.update((row["key"], row["stamp"]) for row in request.get("put", ()))
            for key in request.get("remove", ()):
                stamps.pop(key, None)
            response: dict[str, object] = {}
            if request["op"] == "stamps":
                response["rows"] = list(stamps.items())
            if request["op"] == "query":
                prefix = request.get("prefix")
                response["result"] = [{"key": key} for key in stamps if key.startswith(prefix)] if prefix else len(stamps)
            connection.sendall(json.dumps(response).encode() + b"\n")


first = connect()
first.sendall(b'{"protocol": 1, "partitions": true}\n')
for _ in first.makefile("rb"):
    threading.Thread(target=serve_index, daemon=True).start()
