"""Errors that name the right call or argument, for those who try the names of other vector databases. No guess becomes an alias."""

from __future__ import annotations

import functools
from typing import TYPE_CHECKING, Any, Callable, ClassVar, Mapping, TypeVar, cast

F = TypeVar("F", bound=Callable[..., Any])


def _by_guess(advice: Mapping[str, str]) -> dict[str, str]:
    return {guess: right for guesses, right in advice.items() for guess in guesses.split("|")}


VECTORS_CALLS = _by_guess({
    "add|upsert|insert|upload_points": "put_many(points)",
    "query|query_points": "search(vector, k)",
    "retrieve|fetch": "get_many(ids)",
    "peek": "scroll()",
    "set_payload": "update(ids, set=...)",
})
#: For objects that have no vector calls.
COLLECTION_CALLS = {
    guess: f"client.vectors_in(name).{right}"
    for guess, right in {
        **VECTORS_CALLS,
        **{call: f"{call}(...)" for call in "put put_many get search scroll count update delete".split()},
    }.items()
}
CLIENT_CALLS = COLLECTION_CALLS | _by_guess({
    "get_collection": "vectors_in(name) for its points, or collection(name) for its state",
    "get_collections|list_collections": "collections()",
    "get_or_create_collection": "create_collection(name, dimensions=..., exist_ok=True), and then vectors_in(name)",
    "collection_exists|has_collection": "collection(name), which raises NotFound",
    "delete_collection": "drop_collection(name)",
    "recreate_collection": "drop_collection(name), and then create_collection(name, dimensions=...)",
    "update_collection": "patch_collection(name, ...)",
    "heartbeat|ping": "health()",
})

CLIENT_ARGUMENTS = _by_guess({"url|host|port|location": 'seeds="HOST:PORT"', "api_key|token": "access=FILE"})
CREATE_ARGUMENTS = _by_guess({
    "collection_name": "name",
    "vectors_config": "dimensions and metric",
    "size|dim|dimension": "dimensions",
    "distance|space": "metric",
    "shards|shard_number": "num_shards",
    "get_or_create|if_not_exists": "exist_ok",
})
SEARCH_ARGUMENTS = _by_guess({
    "query|query_vector|query_embeddings": "vector",
    "limit|top_k|n_results": "k",
    "where|query_filter": "filter",
    "with_payload|include_metadata": "with_metadata",
    "with_vectors": "with_vector",
})


class AdvisesCalls:
    """Extends the AttributeError for a name in `_GUESSES`."""

    _GUESSES: ClassVar[Mapping[str, str]] = {}

    # A type checker that sees `__getattr__` accepts every name.
    if not TYPE_CHECKING:

        def __getattr__(self, name):
            advice = f": use {self._GUESSES[name]}" if name in self._GUESSES else ""
            raise AttributeError(f"{type(self).__name__!r} object has no attribute {name!r}{advice}")


def advises_arguments(guesses: Mapping[str, str]) -> Callable[[F], F]:
    """Extends the TypeError for the keyword arguments in `guesses`."""

    def decorate(method: F) -> F:
        @functools.wraps(method)
        def call(*args: Any, **kwargs: Any) -> Any:
            for name in kwargs:
                if name in guesses:
                    raise TypeError(f"{method.__qualname__}() got an unexpected keyword argument {name!r}: use {guesses[name]}")
            return method(*args, **kwargs)

        # `awaited` reads the default of `wait_ms` there.
        cast(Any, call).__kwdefaults__ = method.__kwdefaults__
        return cast(F, call)

    return decorate
