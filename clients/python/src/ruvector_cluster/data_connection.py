"""A connection to a data node of a secure cluster. It never retries, since only the caller knows which requests are safe to retry."""

from __future__ import annotations

import http.client
import time
from typing import Any, Callable, Optional

from .credentials import Credentials
from .exchange import Connection
from .forks import register
from .origin import Origin


class DataConnection(Connection):
    """Created by `Access.data_connection`."""

    kind = "data"

    def __init__(self, origin: Origin, current: Callable[[], Credentials], timeout_s: float) -> None:
        super().__init__(origin, current())
        self._current = current
        self._timeout_s = timeout_s
        # The response to the last request, once its headers have arrived.
        self._last_response: Optional[http.client.HTTPResponse] = None
        register(self)

    def after_fork(self) -> None:
        """Discards the parent's socket and any request in flight."""
        # Detach the socket now, since it may be garbage collected before its own `after_fork` runs.
        if self._wire is not None:
            self._wire.after_fork()
        super().__init__(self.origin, self.credentials)
        self._last_response = None

    def connect(self) -> None:
        self.close()
        self.credentials = self._current()
        self.open(time.monotonic() + self._timeout_s)

    def putrequest(self, method: str, url: str, skip_host: bool = False, skip_accept_encoding: bool = False) -> None:
        until, credentials = time.monotonic() + self._timeout_s, self._current()
        is_idle = self._last_response is not None and self._last_response.isclosed()
        if self.sock is None or credentials != self.credentials or (is_idle and not self.is_alive()):
            self.connect()
        self._last_response = None
        self.bound(until)
        super().putrequest(method, url, skip_host, skip_accept_encoding)

    def send(self, data: Any) -> None:
        try:
            super().send(data)
        except OSError:
            # Otherwise http.client would reject all further requests.
            self.close()
            raise

    def getresponse(self) -> http.client.HTTPResponse:
        try:
            self._last_response = super().getresponse()
        except OSError:
            self.close()
            raise
        return self._last_response
