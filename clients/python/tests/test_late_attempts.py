"""An attempt that the network holds has no effect once its call has succeeded, against real nodes."""

from __future__ import annotations

import time
from contextlib import closing
from typing import Any, Callable
from unittest import mock

from ruvector_cluster import AliasChange, Client, Point
from ruvector_cluster.exchange import Answer, ExchangeFailed, Pool, Request
from ruvector_cluster.origin import Origin
from ruvector_cluster.write_ids import Writer
from support.shared import SharedCluster
from support.waiting import DEADLINE_S


class LateAttempts(SharedCluster):
    def setUp(self) -> None:
        super().setUp()
        self.name = self.new_collection()
        self.vectors = self.client.vectors_in(self.name)

    def hold_first_attempt(self, write: Callable[[], Any]) -> Callable[[], Answer]:
        """Runs `write`, whose first attempt seems to time out. Returns a function that delivers that attempt."""
        exchange, held = Pool.exchange, list[tuple[Origin, Request]]()

        def holding(pool: Pool, origin: Origin, request: Request, *more: Any) -> Answer:
            if held or "X-Write-Id" not in request.headers:
                return exchange(pool, origin, request, *more)
            held.append((origin, request))
            raise ExchangeFailed("timed out", sent=True)

        def deliver() -> Answer:
            with closing(Pool(lambda: None, "data")) as pool:
                return pool.exchange(*held[0], time.monotonic() + DEADLINE_S)

        with mock.patch.object(Pool, "exchange", holding):
            write()
        return deliver

    def test_late_attempt_does_not_replace_a_newer_write(self) -> None:
        writes = {
            "put": lambda: self.vectors.put("a", [1, 1], {"v": "old"}),
            "put_many": lambda: self.vectors.put_many([Point(id, [1, 1], {"v": "old"}) for id in "aa"]),
            "delete": lambda: self.vectors.delete("a"),
            "delete_many": lambda: self.vectors.delete_many(["a"]),
            "delete_where": lambda: self.vectors.delete_where({"v": "new"}),
            "update": lambda: self.vectors.update(["a"], set={"v": "old"}),
            "update_where": lambda: self.vectors.update_where({"v": "new"}, set={"v": "old"}),
        }
        newer = Point("a", (2, 2), {"v": "new"})
        for name, write in writes.items():
            for exists in (True, False):
                with self.subTest(name, exists=exists):
                    if exists:
                        self.vectors.put_many([newer])
                    else:
                        self.vectors.delete("a")
                    deliver = self.hold_first_attempt(write)
                    # Another client's write doesn't fence the attempt. Only the attempt that succeeded does.
                    with Client(self.seed, timeout=DEADLINE_S, deadline=DEADLINE_S) as other:
                        other.vectors_in(self.name).put_many([newer])
                    deliver()
                    self.assertEqual(self.vectors.get("a"), newer)

    def test_writer_whose_clone_is_ahead_continues_under_another_id(self) -> None:
        ids = [str(n) for n in range(20)]
        writes = {
            "put": (lambda: self.vectors.put("0", [1, 1]), None),
            "put_many": (lambda: self.vectors.put_many([Point(id, [1, 1]) for id in ids]), 20),
            "delete": (lambda: self.vectors.delete("0"), None),
            "delete_many": (lambda: self.vectors.delete_many(ids), 20),
        }
        writers = self.client._data_caller._writers
        for name, (write, result) in writes.items():
            with self.subTest(name):
                clone = Writer(sequence=time.time_ns() // 1_000 + 10**9 + writers._offset_us)
                with mock.patch.object(writers, "take", return_value=clone):
                    self.vectors.put("0", [2, 2])
                with mock.patch.object(writers, "take", side_effect=lambda clone=clone: Writer(clone.id, 1)):
                    self.assertEqual(write(), result)
                self.assertEqual(self.vectors.get("0"), Point("0", (1, 1)) if name.startswith("put") else None)

    def test_last_write_of_an_id_in_one_request_wins(self) -> None:
        self.assertEqual(self.vectors.put_many([Point("a", [1, 1]), Point("a", [2, 2])]), 2)
        self.assertEqual(self.vectors.get("a"), Point("a", (2, 2)))

    def test_late_attempt_does_not_reach_the_next_collection_of_its_alias(self) -> None:
        alias, successor = self.new_name(), self.new_collection()
        self.client.change_aliases([AliasChange(alias, None, self.name)])
        self.client.refresh()
        deliver = self.hold_first_attempt(lambda: self.client.vectors_in(alias).put("a", [1, 1]))
        self.client.change_aliases([AliasChange(alias, self.name, successor)])
        self.addCleanup(self.client.change_aliases, [AliasChange(alias, successor, None)])
        deliver()
        self.client.vectors_in(alias).put("b", [1, 1])
        self.assertEqual(list(self.client.vectors_in(successor).get_many(["a", "b"])), ["b"])
