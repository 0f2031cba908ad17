"""Numbers the attempts of one write to the data nodes, and tracks what they may have done. It does no I/O.

A refusal concerns one attempt. It is the call's outcome only if no earlier attempt can still arrive.
"""

from __future__ import annotations

import json
from dataclasses import replace
from typing import Any, Callable, Optional

from .caller import Success
from .errors import Refused
from .write_ids import Writers

#: The lists of a put or delete, with the member that names each item. The others list plain ids.
_ID_MEMBERS = {"points": "id", "rows": "key", "ids": None, "keys": None}


class WriteAttempts:
    """The state of one call. `on_unknown` is called whenever it may have had an effect without succeeding."""

    def __init__(self, writers: Writers, on_unknown: Callable[[], None]) -> None:
        self._writers = writers
        self._on_unknown = on_unknown
        self._writer = writers.take()
        self._attempt = 0
        #: The id of the collection that the attempts are meant for, if the call names one.
        self.collection: Optional[int] = None
        #: Whether the call may have had an effect.
        self.may_be_done = False
        #: Whether an attempt may still take effect.
        self.is_outstanding = False
        # Whether an attempt with the current identity may have had an effect. Another identity could apply it a second time.
        self._is_identity_needed = False
        # The items that were done under earlier identities.
        self._done = 0

    def next_header(self) -> dict[str, str]:
        """Returns the header of a new attempt."""
        self._attempt += 1
        collection = "" if self.collection is None else f"-{self.collection}"
        return {"X-Write-Id": f"{self._writer.id}-{self._writer.sequence}-{self._attempt}{collection}"}

    def resent_header(self) -> dict[str, str]:
        """Like `next_header`, after an attempt whose connection has failed."""
        self.note_failure(has_ended=False)
        return self.next_header()

    def note_failure(self, *, has_ended: bool) -> None:
        """Records that an attempt may have had an effect. Unless it has ended, it may also have one later."""
        self.is_outstanding |= not has_ended
        self._is_identity_needed = True
        self._note_effect()

    def renew(self, fenced: Refused) -> bool:
        """Takes a new identity after `write_fenced`. Returns whether the call may continue under it."""
        next_sequence = fenced._members.get("next_sequence")
        self._writer = self._writers.replacement(next_sequence if isinstance(next_sequence, int) else 0)
        self._attempt = 0
        if fenced._members.get("no_effect") is not True:
            self._note_effect()
        return not self._is_identity_needed

    def rest_of(self, body: bytes, not_done: list[str]) -> bytes:
        """Returns the body of a put or delete by id with only the items in `not_done`, and counts the others as done."""
        request: dict[str, Any] = json.loads(body)
        name = next(name for name in _ID_MEMBERS if name in request)
        member, wanted = _ID_MEMBERS[name], set(not_done)
        rest = [item for item in request[name] if (item if member is None else item[member]) in wanted]
        self._done += len(request[name]) - len(rest)
        return json.dumps({**request, name: rest}, separators=(",", ":")).encode()

    def whole(self, success: Success) -> Success:
        """Adds the items that were done under earlier identities to the response's count."""
        if not self._done or not isinstance(success.data, dict):
            return success
        counts = {verb: count + self._done for verb, count in success.data.items() if verb in ("written", "deleted")}
        return replace(success, data={**success.data, **counts})

    def close(self) -> None:
        """Ends the call."""
        self._writers.release(self._writer)

    def _note_effect(self) -> None:
        self.may_be_done = True
        self._on_unknown()
