"""Access files. They are reloaded on change, so a new token or CA needs no restart."""

from __future__ import annotations

import http.client
import logging
import os
import threading
import time
from pathlib import Path
from typing import Optional, Union

from .caller import bound
from .credentials import Credentials, read_credentials
from .data_connection import DataConnection
from .errors import ConfigError
from .forks import notice_fork, register
from .origin import parse_origin
from .redact import redact

#: Minimum interval between two reads of the file, in seconds.
REREAD_EVERY_S = 1.0

_log = logging.getLogger("ruvector_cluster")


class Access:
    """A secure cluster's addresses, its CA, and the client's token. Create it with `Access.read`.

    Thread-safe and fork-safe. Several clients may share it.
    """

    def __init__(self, credentials: Credentials) -> None:
        self._credentials = credentials
        # A pipe can be read only once.
        self._is_followed = credentials.path.is_file()
        self._read_at = time.monotonic()
        self._last_error: Optional[str] = None
        self._reading = threading.Lock()
        register(self)

    @classmethod
    def read(cls, path: Union[str, os.PathLike[str]]) -> Access:
        """Reads an access file: `{urls, ca_pem, trust, token?}`. A non-empty RUVECTOR_CLUSTER_TOKEN overrides the token.

        While in use, the file is reloaded at most once a second. If it becomes invalid, one warning is logged and the last valid
        version stays in use. Raises ConfigError.
        """
        if not isinstance(path, (str, os.PathLike)) or '"ca_pem"' in str(path):
            raise ConfigError("access is not a path: give the path of an access file, not its content")
        if str(path).startswith("rvc_") and not Path(path).exists():
            raise ConfigError("expected the path of an access file, but got a token: pass the token in RUVECTOR_CLUSTER_TOKEN")
        # Don't resolve symbolic links: Kubernetes replaces a secret by changing a link.
        return cls(read_credentials(Path(path).absolute()))

    def after_fork(self) -> None:
        """Resets the lock in a forked child."""
        self._reading = threading.Lock()

    @property
    def urls(self) -> tuple[str, ...]:
        """The URLs of the control nodes."""
        return tuple(origin.url for origin in self._current().origins)

    @property
    def trust(self) -> str:
        """The cluster's trust id, or its domain if an external CA issues its certificates."""
        return self._current().trust

    def data_connection(self, addr: str, timeout: float = 15.0) -> http.client.HTTPConnection:
        """Returns a TLS connection to the data node at `host:port`, which adds the token to each request.

        The connection is not thread-safe, and the caller must close it. It connects on first use. It reconnects after a fork, after a
        change to the file, and when the node has closed it. `timeout` limits each request, from connecting to the end of the response,
        in seconds.

        Raises ConfigError. Requests raise the errors of http.client, and ssl.SSLError if the node fails verification.
        """
        origin = parse_origin(addr, "https") if isinstance(addr, str) else None
        if origin is None:
            raise ConfigError(f"addr is {redact(repr(addr))}: give HOST:PORT of a data node, such as `route.primary.addr`")
        return DataConnection(origin, self._current, bound("timeout", timeout))

    def _current(self) -> Credentials:
        """Returns the current credentials. Private, since they include the token."""
        notice_fork()
        # One thread reloads the file. The others continue with the cached credentials.
        reading = self._reading
        if self._is_followed and reading.acquire(blocking=False):
            try:
                if time.monotonic() - self._read_at >= REREAD_EVERY_S:
                    self._reread()
            finally:
                reading.release()
        return self._credentials

    def _reread(self) -> None:
        self._read_at = time.monotonic()
        try:
            self._credentials, self._last_error = read_credentials(self._credentials.path), None
        except ConfigError as error:
            if self._last_error != str(error):
                self._last_error = str(error)
                _log.warning("failed to reload the access file; using the last valid version: %s", self._last_error)

    def __repr__(self) -> str:
        return f"Access(path={str(self._credentials.path)!r}, trust={self._credentials.trust!r})"
