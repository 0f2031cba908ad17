"""A parser for server-sent events (WHATWG HTML, section 9.2). It supports the subset that control nodes use, and does no I/O."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Optional

#: Maximum length of a line, in bytes. A whole map snapshot is one line.
MAX_LINE_BYTES = 256 << 20


@dataclass(frozen=True)
class StreamEvent:
    """One event: `event:` (or `message`), the `data:` lines joined by line feeds, and `id:` if it had one."""

    name: str
    data: str
    id: Optional[str]


class EventReader:
    """Parses bytes into events as they arrive."""

    def __init__(self) -> None:
        self._rest = bytearray()
        self._name = ""
        self._data: list[str] = []
        self._id: Optional[str] = None

    def push(self, piece: bytes) -> list[StreamEvent]:
        """Returns the events that `piece` completes. Raises ValueError on invalid input; the reader must not be used after that."""
        look, begin = len(self._rest), 0
        self._rest += piece
        if len(self._rest) > MAX_LINE_BYTES:
            raise ValueError(f"a line is longer than {MAX_LINE_BYTES} bytes")
        events: list[StreamEvent] = []
        while (end := self._rest.find(b"\n", look)) >= 0:
            line = self._rest[begin:end].decode("utf-8")
            self._line(line[:-1] if line.endswith("\r") else line, events)
            begin = look = end + 1
        del self._rest[:begin]
        return events

    def _line(self, line: str, events: list[StreamEvent]) -> None:
        if not line:
            if self._data:
                events.append(StreamEvent(self._name or "message", "\n".join(self._data), self._id))
            self._name, self._data, self._id = "", [], None
            return
        name, _, value = line.partition(":")
        value = value[1:] if value.startswith(" ") else value
        if name == "event":
            self._name = value
        elif name == "data":
            self._data.append(value)
        elif name == "id":
            self._id = value
        # Comments (an empty name) keep the connection alive; the standard says to ignore all others.
