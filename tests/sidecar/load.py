"""Clients of the faiss example that verify every response.

Each client has its own keys, and its own region of the vector space. So it knows exactly what a get or a query must return. A
row's vector encodes its version, which a query for the region's origin returns as the square root of the score.
"""

from __future__ import annotations

import math
import random
import threading
from collections import Counter
from http.client import HTTPException
from typing import Any, Optional

from sidecars import Api, row_path, write_request

#: A float32 holds the square of a smaller number exactly.
_VERSIONS = 4_000
_REGION_DISTANCE = 10_000
_KEYS = 100

#: None stands for a deleted or unwritten row.
Version = Optional[int]


class LoadClient(threading.Thread):
    """Sends one request at a time to a random node of `apis`, which may grow. It never retries."""

    def __init__(self, number: int, apis: list[Api]) -> None:
        super().__init__(daemon=True)
        self.succeeded: Counter[str] = Counter()
        self.failed: list[str] = []
        self.wrong: list[str] = []
        self.stopping = threading.Event()
        self._number = number
        self._apis = apis
        self._rng = random.Random(number)
        self._version = 0
        #: What each key may hold. A failed change leaves two possibilities.
        self._possible: dict[str, set[Version]] = {}
        self._keys = [self._new_key() for _ in range(_KEYS)]

    def run(self) -> None:
        try:
            while not self.stopping.is_set():
                self._rng.choice([self._write, self._write, self._delete])()
                self._get()
                self.query(self._rng.choice(self._apis))
        except Exception as error:
            self.wrong.append(f"the client failed: {error!r}")

    def query(self, api: Api) -> None:
        count = len(self._possible)
        body = self._send("queries", api, "POST", "query", {"query": {**self._value(0), "k": count}, "top": count})
        if body is not None:
            hits = [hit for hit in body["results"] if hit["key"] in self._possible]
            found = {hit["key"]: round(math.sqrt(hit["score"])) for hit in hits}
            if len(found) < len(hits):
                self.wrong.append(f"a query returned a key twice: {hits}")
            for key in self._possible:
                self._verify("a query", key, found.get(key))

    def verify_rows(self, rows: dict[str, Any]) -> None:
        for key in self._possible:
            self._verify("a scroll", key, rows[key]["vector"][1] if key in rows else None)

    def _new_key(self) -> str:
        key = f"client{self._number}-{len(self._possible)}"
        self._possible[key] = {None}
        return key

    def _value(self, version: int) -> dict[str, Any]:
        return {"vector": [self._number * _REGION_DISTANCE, version, 0]}

    def _write(self) -> None:
        self._version = self._version % _VERSIONS + 1
        keys = self._rng.sample(self._keys, self._rng.choice([1, 8]))
        self._change("writes", "rows", write_request(dict.fromkeys(keys, self._value(self._version))), keys, self._version)

    def _delete(self) -> None:
        keys = self._rng.sample(self._keys, 3)
        self._change("deletes", "delete", {"keys": keys}, keys, None)

    def _change(self, kind: str, path: str, request: Any, keys: list[str], version: Version) -> None:
        is_acknowledged = self._send(kind, self._rng.choice(self._apis), "POST", path, request) is not None
        for key in keys:
            if is_acknowledged:
                self._possible[key] = {version}
            else:
                # The change may still take effect at any time, so the key is not changed again.
                self._possible[key].add(version)
                self._keys[self._keys.index(key)] = self._new_key()

    def _get(self) -> None:
        key = self._rng.choice(self._keys)
        body = self._send("gets", self._rng.choice(self._apis), "GET", row_path(key))
        if body is not None:
            self._verify("a get", key, body["value"]["vector"][1] if "value" in body else None)

    def _verify(self, source: str, key: str, version: Version) -> None:
        if version not in self._possible[key]:
            self.wrong.append(f"{source} found version {version} of {key}, instead of {self._possible[key]}")

    def _send(self, kind: str, api: Api, method: str, path: str, request: Any = None) -> Any:
        """Returns the body, or None if the request failed."""
        try:
            response = api.send(method, path, request)
        except (OSError, HTTPException) as error:
            self.failed.append(f"{method} {path}: {error!r}")
            # A dead node refuses connections at once, and a loop of those would use up all keys.
            self.stopping.wait(0.1)
            return None
        if response.status == 200 or (method == "GET" and response.body["code"] == "not_found"):
            self.succeeded[kind] += 1
            return response.body
        self.failed.append(f"{method} {path}: {response.status} {response.body['detail']}")
        return None
