"""What `Vectors` and `Rows` share: the collection, and optionally the partition, that all their calls go to."""

from __future__ import annotations

from copy import copy
from dataclasses import replace
from typing import Any, Callable, Iterable, Optional, TypeVar

from .batch import Batch, Operation
from .binding import Binding, in_one_collection
from .caller import Caller, bound
from .data_caller import DataCall, DataCaller
from .errors import ConfigError, DataLost
from .lookups import lost_in
from .ids import PointId
from .model.collections import DEFAULT_COLLECTION
from .partitions import partition_name
from .router import Router

H = TypeVar("H", bound="Handle")


class Handle:
    """Immutable and thread-safe. Subclasses send every request through `_binding`, which confines it to the partition."""

    def __init__(self, control: Caller, caller: DataCaller, router: Router, collection: str, partition: Optional[str] = None) -> None:
        self._control = control
        self._caller = caller
        self._router = router
        self._collection = collection
        self._partition = partition
        self._shared_binding: Optional[Binding] = None

    def _for_one_call(self: H) -> H:
        """Returns a copy whose requests share one binding, which then knows the collection that has served them."""
        handle = copy(self)
        handle._shared_binding = self._binding()
        return handle

    def _narrowed(self: H, name: PointId) -> H:
        partition = partition_name(name)
        if self._partition not in (None, partition):
            raise ConfigError(f"partition is {name!r:.60}, but this object is bound to {self._partition!r:.60}: start from the collection")
        return type(self)(self._control, self._caller, self._router, self._collection, partition)

    def _change_matching(self, call: DataCall, verb: str, deadline: float) -> int:
        is_named = self._collection != DEFAULT_COLLECTION
        call = replace(call, is_slow=True, deadline_s=bound("deadline", deadline), is_bound=is_named)
        response = self._binding().call(call)
        changed: int = response.read_part(verb, int)
        if lost := lost_in(response):
            raise DataLost(lost, f"they may match; other points {verb if call.is_write else f'to be {verb}'}: {changed}")
        return changed

    def _run_batch(self, operation: Operation, items: Callable[[], Iterable[Any]], *, is_repeatable: bool) -> int:
        def run() -> int:
            return self._batch(operation).run(items())

        return in_one_collection(self._control, run) if is_repeatable else run()

    def _batch(self, operation: Operation) -> Batch:
        """With a partition, this may load the map."""
        binding = self._binding()
        # `Batch.add` checks ids against the prefix, and must not wait for it.
        binding.prefix()
        return Batch(operation, binding, self._router)

    def _binding(self) -> Binding:
        return self._shared_binding or Binding(self._caller, self._router, self._collection, self._partition)
