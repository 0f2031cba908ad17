"""A sidecar's program whose queries return its keys. It exits at its start while the file in its first argument exists."""

import json
import os
import socket
import sys
import threading


def connect():
    connection = socket.socket(socket.AF_UNIX)
    connection.connect(os.environ["RUVECTOR_SOCKET"])
    return connection


def serve(connection):
    keys = set()
    with connection, connection.makefile("rb") as lines:
        for request in map(json.loads, lines):
            keys.update(row["key"] for row in request.get("put", []))
            keys.difference_update(request.get("remove", []))
            response = {"stamps": {"rows": []}, "query": {"result": sorted(keys)}}.get(request["op"], {})
            connection.sendall(json.dumps(response).encode() + b"\n")


if __name__ == "__main__":
    if os.path.exists(sys.argv[1]):
        sys.exit(f"{sys.argv[1]} exists")
    first = connect()
    first.sendall(b'{"protocol": 1}\n')
    for _ in first.makefile("rb"):
        threading.Thread(target=serve, args=[connect()], daemon=True).start()
