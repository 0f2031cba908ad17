"""Downloads a backup from `GET /v1/snapshot` to a file."""

from __future__ import annotations

import os
import tempfile
import time
from pathlib import Path
from typing import BinaryIO, Union

from . import cancellation
from .caller import Call, Caller
from .errors import Refused
from .exchange import ExchangeFailed
from .judge import Elsewhere
from .origin import Origin
from .stream import Stream, open_stream

#: Read timeout, in seconds. It is long because a control node verifies its whole state before it sends the first byte.
_READ_TIMEOUT_S = 30.0


def save_snapshot(caller: Caller, path: Path, consistency: str, deadline_s: float) -> int:
    """Saves a backup to `path` atomically and durably, and returns its size in bytes. On an error the file is unchanged.

    Raises the errors of `Caller.call`, and OSError if the file can't be written.
    """
    request = Call("GET", "/v1/snapshot", {"consistency": consistency}).request()
    handle, temporary = tempfile.mkstemp(prefix=f".{path.name}.", dir=path.parent)
    try:
        with os.fdopen(handle, "wb") as file:

            def attempt(origin: Origin, until: float) -> Union[int, Refused, Elsewhere]:
                opened = open_stream(origin, caller, request, "application/octet-stream", _read_deadline(until))
                if not isinstance(opened, Stream):
                    return opened
                caller.revisions.note_answer(opened.headers)
                return _copy(opened, file, until)

            length = caller.run(attempt, deadline_s)
            file.flush()
            os.fsync(file.fileno())
        cancellation.check()
        os.replace(temporary, path)
    except BaseException:
        os.unlink(temporary)
        raise
    _sync_folder(path.parent)
    return length


def _copy(stream: Stream, file: BinaryIO, until: float) -> Union[int, Elsewhere]:
    file.seek(0)
    file.truncate()
    length = 0
    try:
        while True:
            if time.monotonic() >= until:
                return Elsewhere("the backup download did not finish before the deadline", spoke=True)
            stream.bound(_read_deadline(until))
            chunk = stream.read()
            if not chunk:
                return length
            file.write(chunk)
            length += len(chunk)
    except ExchangeFailed as error:
        return Elsewhere(f"the backup download was interrupted: {error}")
    finally:
        stream.close()


def _read_deadline(until: float) -> float:
    """Returns the deadline for the next chunk: the read timeout, capped by the overall deadline."""
    return min(until, time.monotonic() + _READ_TIMEOUT_S)


def _sync_folder(folder: Path) -> None:
    """Makes the rename durable. Windows can't open or sync a directory."""
    if os.name == "nt":
        return
    handle = os.open(folder, os.O_RDONLY)
    try:
        os.fsync(handle)
    finally:
        os.close(handle)
