"""An application with a released client that knows no partitions. tests/upgrade/partitions.rs runs it.

Usage: partitioned.py CONTROL_NODE follow|poll. It prints a line after each round of requests, and exits at the first wrong result.
The collection `plain` must always work. The partitioned collection `tenants` has no routes, but current data nodes serve its calls.
"""

from __future__ import annotations

import itertools
import sys
import time
from collections.abc import Callable
from contextlib import suppress

from ruvector_cluster import Client, NoCollection, Point

#: Both collections have these keys. A key's position is the first component of its vector.
KEYS = [f"t{n % 4}/{n}" for n in range(20)]
TIMEOUT_S = 15


def expect(found: object, expected: object) -> None:
    assert found == expected, f"found {found!r}, expected {expected!r}"


def checks(client: Client, name: str, turn: int) -> list[Callable[[], None]]:
    vectors, n = client.vectors_in(name), turn % len(KEYS)
    return [
        lambda: vectors.put(KEYS[n], [n, 0, 0, 0]),
        lambda: expect(vectors.put_many([Point(key, [at, 0, 0, 0]) for at, key in enumerate(KEYS)]), len(KEYS)),
        lambda: expect((point := vectors.get(KEYS[n])) and point.vector[0], n),
        lambda: expect([hit.id for hit in vectors.search([0, 0, 0, 0], 100)], KEYS),
        lambda: expect([point.id for point in vectors.scroll()], sorted(KEYS)),
        lambda: expect(vectors.count(), len(KEYS)),
    ]


def use_tenants(client: Client, name: str, turn: int) -> None:
    # This client would hash the whole key, so it must return no route at all.
    for route in (client.route, client.shard_of):
        with suppress(NoCollection):
            raise AssertionError(f"{name} has the route {route(KEYS[0], collection=name)}")
    for check in checks(client, name, turn):
        check()


def main(seed: str, mode: str) -> None:
    with Client([seed], timeout=TIMEOUT_S) as client:
        if mode == "follow":
            client.follow()
        for turn in itertools.count():
            for check in checks(client, "plain", turn):
                check()
            assert client.route(KEYS[0], collection="plain").primary is not None
            client.vectors.put(mode, [turn, 0, 0, 0])
            expect((point := client.vectors.get(mode)) and point.vector[0], turn)
            # These responses include the partitioned collection, and must still decode.
            assert list(client.shards(collection="*"))
            assert list(client.events())
            collections = {collection.name: collection for collection in client.collections()}
            # It gets its alias once it is filled.
            if (tenants := collections.get("tenants")) and tenants.aliases:
                # The test purges it in the end.
                with suppress(NoCollection):
                    for name in (tenants.name, tenants.reference, *tenants.aliases):
                        use_tenants(client, name, turn)
                    print("checked the tenants")
            expect(client.freshness().last_error, None)
            print(f"passed round {turn}", flush=True)
            time.sleep(0.1)


if __name__ == "__main__":
    main(*sys.argv[1:])
