"""Keeps the requests of one call in one collection, although its name may be an alias that is switched meanwhile.

Each response names its collection in `X-Collection-Id`. If two responses of a call differ, the call starts again, as a data node does
for a single request. So a result never mixes collections. An acknowledged batch is complete in one collection, and may be partly in
the other.
"""

from __future__ import annotations

import threading
import time
from dataclasses import replace
from typing import Callable, Optional, TypeVar

from .caller import Backoff, Caller, Success
from .data_caller import DataCall, DataCaller, collection_changed
from .errors import CollectionChanged

T = TypeVar("T")


class Binding:
    """Sends the requests of one call to the name `collection`. Thread-safe."""

    def __init__(self, caller: DataCaller, collection: str) -> None:
        self.collection = collection
        self._caller = caller
        self._lock = threading.Lock()
        # The collection of the first response.
        self._id: Optional[int] = None

    def call(self, call: DataCall, on_unknown: Callable[[], None] = lambda: None) -> Success:
        """Like `DataCaller.call`. Raises CollectionChanged if the response is from another collection than the first one."""
        call = replace(call, collection=self.collection)
        if not call.is_named:
            return self._caller.call(call, on_unknown)
        # Every node that has named collections accepts base64.
        response = self._caller.call(replace(call, fallback_body=None), on_unknown)
        with self._lock:
            first = self._id = response.collection if self._id is None else self._id
        if response.collection != first:
            on_unknown()
            raise collection_changed(self.collection, first, response.collection)
        return response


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
