"""A streamed response on a dedicated connection."""

from __future__ import annotations

import http.client
from typing import Callable, Optional, Union

from .caller import Caller
from .errors import Refused
from .exchange import Connection, ExchangeFailed, Request, begin, connect, described, finish
from .judge import Elsewhere
from .origin import Origin

_CHUNK_BYTES = 64 << 10


class Stream:
    """The body of a 200 response. Only one thread may read it."""

    def __init__(self, origin: Origin, connection: Connection, response: http.client.HTTPResponse) -> None:
        self.origin = origin
        self.headers = {name.lower(): value for name, value in response.getheaders()}
        self._connection = connection
        self._response = response
        # The remaining bytes, if the response has a Content-Length. Some Python versions count them incorrectly.
        self._left = response.length

    def bound(self, until: float) -> None:
        """Sets the deadline (`time.monotonic`) for all further reads."""
        self._connection.bound(until)

    def read(self) -> bytes:
        """Returns the available bytes, waiting for at least one. Returns no bytes at the end. Raises ExchangeFailed."""
        if self._left == 0:
            return b""
        try:
            chunk = self._response.read1(_CHUNK_BYTES)
        except (OSError, http.client.HTTPException) as error:
            raise ExchangeFailed(described(error), sent=True) from error
        if self._left is not None:
            if not chunk:
                raise ExchangeFailed("the response was truncated", sent=True)
            self._left -= len(chunk)
        return chunk

    def close(self) -> None:
        self._response.close()
        self._connection.close()


def open_stream(
    origin: Origin,
    caller: Caller,
    request: Request,
    content_type: str,
    until: float,
    connected: Optional[Callable[[Connection], None]] = None,
) -> Union[Stream, Refused, Elsewhere]:
    """Sends `request` and reads the response headers. The response must have `content_type`.

    `connected` is called with the connection before any read or handshake on it.
    """
    try:
        connection = connect(origin, caller.credentials(), until, connected)
        response = begin(connection, caller.identity.addressed(request), until)
        if response.status != 200:
            answer = finish(connection, response)
            connection.close()
            return caller.judge_refusal(origin, answer, until)
    except ExchangeFailed as error:
        return caller.judge_failure(origin, error, until)
    stream = Stream(origin, connection, response)
    foreign = caller.identity.judge(stream.headers)
    if foreign is not None:
        stream.close()
        return foreign
    if not stream.headers.get("content-type", "").startswith(content_type):
        stream.close()
        return Elsewhere(f"the response's content type is not {content_type}", may_be_done=True)
    return stream
