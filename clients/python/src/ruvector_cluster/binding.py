"""Keeps the requests of one call in one collection, although its name may be an alias that is switched meanwhile.

Each response names its collection in `X-Collection-Id`. If two responses of a call differ, the call starts again, as a data node does
for a single request. So a result never mixes collections. An acknowledged batch is complete in one collection, and may be partly in
the other.

It also confines a call to one partition. A node without partitions may ignore `partition` in reads, but can't serve such a collection.
So a request is sent only if the map shows partitions, and a read's response counts only if it names one. Those nodes refuse
the field in changes by filter, and all other changes name ids that are checked here. Sending the `@ID` instead would not do: a token
may be limited to the alias, and a request after a settled switch must not reach the old collection.
"""

from __future__ import annotations

import threading
import time
from dataclasses import replace
from typing import Callable, Optional, TypeVar

from .caller import Backoff, Caller, Success
from .data_caller import DataCall, DataCaller, collection_changed, partitions_changed
from .errors import CollectionChanged, ConfigError
from .model import CollectionRecord
from .model.collections import DEFAULT_COLLECTION
from .partitions import prefix_of
from .router import Router, no_collection
from .rows import checked_json

T = TypeVar("T")


class Binding:
    """Sends the requests of one call to the name `collection`. Thread-safe."""

    def __init__(self, caller: DataCaller, router: Router, collection: str, partition: Optional[str]) -> None:
        self.collection = collection
        self.partition = partition
        self._caller = caller
        self._router = router
        self._prefix = ""
        self._lock = threading.Lock()
        # The collection of the first response.
        self._id: Optional[int] = None

    def prefix(self) -> str:
        """Returns what the call's ids must start with. With a partition, the first use raises as `Router.separator` does."""
        if self.partition is not None and not self._prefix:
            self._prefix = prefix_of(self.partition, self._router.separator(self.collection))
        return self._prefix

    def record(self) -> CollectionRecord:
        """Returns the named collection that has responded, or before any response the one that has the name in the cached map.

        Only a map that lacks it is reloaded. That raises as `Router.refresh` does, or NoCollection.
        """
        name = self.collection if self._id is None else f"@{self._id}"
        if self._router.held.key_space(name) is None:
            self._router.refresh()
        space = self._router.held.key_space(name)
        if space is None or space.record is None:
            raise no_collection(self.collection)
        return space.record

    def check_id(self, id: str) -> None:
        """Raises ConfigError if the id is outside the partition."""
        if not id.startswith(self.prefix()):
            raise ConfigError(f"the id {id!r:.60} is outside the partition: give an id that starts with {self._prefix!r:.60}")

    def call(self, call: DataCall, on_unknown: Callable[[], None] = lambda: None) -> Success:
        """Like `DataCaller.call`. Raises CollectionChanged if the response is from another collection than the first one."""
        if self.partition is not None:
            call = self._confined(call)
        if self.collection == DEFAULT_COLLECTION:
            return self._caller.call(call, on_unknown)
        response = self._caller.call(replace(call, collection=self.collection), on_unknown)
        if self.partition is not None and not call.is_write:
            self._check_is_partitioned(response.collection)
        with self._lock:
            first = self._id = response.collection if self._id is None else self._id
        if response.collection != first:
            on_unknown()
            raise collection_changed(self.collection, first, response.collection)
        return response

    def _confined(self, call: DataCall) -> DataCall:
        if call.key is not None:
            self.check_id(call.key)
        body = call.body
        if body is not None:
            body = b'{"partition":%b%b%b' % (checked_json("partition", self.partition), b"" if body == b"{}" else b",", body[1:])
        return replace(call, body=body, prefix=self.prefix())

    def _check_is_partitioned(self, collection: Optional[int]) -> None:
        """Raises CollectionChanged unless the collection with this id has the call's separator."""
        reference = f"@{collection}"
        if collection is not None and self._router.held.key_space(reference) is None:
            self._router.refresh()
        space = self._router.held.key_space(reference)
        if space is None or space.separator != self._prefix[-1]:
            raise partitions_changed(self.collection)


def in_one_collection(caller: Caller, work: Callable[[], T]) -> T:
    """Repeats `work` while it raises CollectionChanged. Gives up once the client's deadline has passed since the first time."""
    backoff, until = Backoff(caller.chance), None
    while True:
        try:
            return work()
        except CollectionChanged:
            # Until a switch has settled, nodes may disagree on the target.
            wait_s = backoff.next_s()
            until = until or time.monotonic() + caller.deadline_s
            if time.monotonic() + wait_s >= until:
                raise
        caller.pause(wait_s)
