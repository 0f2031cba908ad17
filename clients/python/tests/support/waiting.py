"""Waiting for conditions, never for a time."""

from __future__ import annotations

from time import monotonic, sleep
from typing import Callable, TypeVar

T = TypeVar("T")

#: In seconds. Far longer than any step takes, so only a failing test reaches it.
DEADLINE_S = 30.0
#: A condition may need several steps, such as a start, an election and a backoff.
_CONDITION_DEADLINE_S = 3 * DEADLINE_S


def wait_for(what: str, look: Callable[[], T]) -> T:
    """Returns the first truthy result of `look`, ignoring exceptions. Fails at a deadline, and says what it waited for."""
    until = monotonic() + _CONDITION_DEADLINE_S
    last: object = None
    while monotonic() < until:
        try:
            last = look()
            if last:
                return last  # type: ignore[return-value]
        except Exception as error:
            last = error
        sleep(0.02)
    raise AssertionError(f"waited in vain for {what}; last: {last!r}")
