"""An application written against the released Python client. tests/upgrade/clients.rs runs it with that and with this build's.

Usage: routing.py CONTROL_NODE PREFIX follow|poll. It prints a line after each round of requests, and exits at the first wrong result.
It routes its own requests, and retries them only after a stale epoch. It also uses the client's vector calls.
"""

from __future__ import annotations

import asyncio
import http.client
import itertools
import json
import os
import sys
import time
from contextlib import closing
from typing import Any

import ruvector_cluster
from ruvector_cluster import Client

KEYS = 24
ORIGIN = [0, 0, 0, 0]
TIMEOUT_S = 15
#: The most shards that the cluster's named collections have at any time.
NAMED_SHARDS = int(os.environ.get("NAMED_SHARDS", "0"))


def expect(found: object, expected: object) -> None:
    assert found == expected, f"found {found!r}, expected {expected!r}"


class Application:
    def __init__(self, client: Client, prefix: str) -> None:
        self.client = client
        self.keys = [f"{prefix}{n}" for n in range(KEYS)]
        #: The first component of each vector that should exist.
        self.stored: dict[str, int] = {}

    def send(self, key: str, method: str, path: str, body: object = None) -> Any:
        """Sends a request to the primary of `key`. Returns None for a missing vector or an empty response."""
        while True:
            route = self.client.route(key)
            assert route.primary is not None
            headers = {"Content-Type": "application/json"}
            if path != "/v1/search":
                headers["X-Shard-Epoch"] = str(route.epoch)
            with closing(http.client.HTTPConnection(route.primary.addr, timeout=TIMEOUT_S)) as connection:
                connection.request(method, path, None if body is None else json.dumps(body), headers)
                response = connection.getresponse()
                text = response.read()
            if response.status in (200, 204, 404):
                return json.loads(text) if response.status == 200 else None
            self.client.refresh()
            assert response.status == 409 and self.client.route(key).epoch > route.epoch, (method, path, route, text)

    def use_routes(self, turn: int) -> None:
        """Reads every key. Changes only some, so that the others must outlast a cut."""
        for n, key in enumerate(self.keys, turn):
            found = self.send(key, "GET", f"/v1/vectors/{key}")
            expect((key, found and found["vector"][0]), (key, self.stored.get(key)))
            if n % 12 == 0:
                self.send(key, "DELETE", f"/v1/vectors/{key}")
                self.stored.pop(key, None)
            elif turn == 0 or n % 6 == 0:
                expect(self.send(key, "POST", "/v1/vectors", {"points": [{"id": key, "vector": [turn, 0, 0, 0]}]})["written"], 1)
                self.stored[key] = turn
        hits = self.send(self.keys[turn % KEYS], "POST", "/v1/search", {"vector": ORIGIN, "k": 1_000})["results"]
        self.expect_hits([(hit["id"], hit["score"]) for hit in hits])

    def use_vectors(self, turn: int) -> None:
        vectors, batch = self.client.vectors, self.keys[turn % 3 :: 3]
        expect(vectors.put_many([ruvector_cluster.Point(key, [turn, 0, 0, 0]) for key in batch]), len(batch))
        self.stored.update(dict.fromkeys(batch, turn))
        expect(vectors.delete_many(batch[:3]), 3)
        for key in batch[:3]:
            del self.stored[key]
        for key in batch:
            point = vectors.get(key)
            expect((key, point and point.vector[0]), (key, self.stored.get(key)))

    async def use_asyncio(self, seed: str) -> None:
        async with ruvector_cluster.AsyncClient([seed], timeout=TIMEOUT_S) as client:
            self.expect_hits([(hit.id, hit.score) for hit in await client.vectors.search(ORIGIN, 1_000)])

    def expect_hits(self, hits: list[tuple[str, float]]) -> None:
        expect(sorted((key, round(score)) for key, score in hits if key in self.keys), sorted(self.stored.items()))

    def read_control_nodes(self) -> None:
        """Requires the client to decode the responses and the events of the watch."""
        # Health also counts the shards of named collections, which the list omits.
        total, shards = self.client.health().shards.total - NAMED_SHARDS, list(self.client.shards(page_size=3))
        assert len({shard.id for shard in shards}) == len(shards) >= total, shards
        expect(self.client.explain(shards[-1].id).shard, shards[-1].id)
        assert list(self.client.events())
        assert list(self.client.nodes())
        expect(self.client.freshness().last_error, None)


def main(seed: str, prefix: str, mode: str) -> None:
    with Client([seed], timeout=TIMEOUT_S) as client:
        if mode == "follow":
            client.follow()
        application = Application(client, prefix)
        for turn in itertools.count():
            application.use_routes(turn)
            application.use_vectors(turn)
            asyncio.run(application.use_asyncio(seed))
            application.read_control_nodes()
            print(f"passed round {turn}", flush=True)
            time.sleep(0.01)


if __name__ == "__main__":
    main(*sys.argv[1:])
