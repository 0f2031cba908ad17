"""An access file, followed: a new token or CA needs no restart."""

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

#: The file is read again at most so often, in seconds.
REREAD_EVERY_S = 1.0

_log = logging.getLogger("ruvector_cluster")


class Access:
    """Where a secure cluster is, how to recognize it, and the token to show it. Made by `Access.read`.

    For any number of threads and clients. It may be taken across a fork.
    """

    def __init__(self, credentials: Credentials) -> None:
        self._credentials = credentials
        # A pipe can be read only once.
        self._is_followed = credentials.path.is_file()
        self._read_at = time.monotonic()
        self._fault: Optional[str] = None
        self._reading = threading.Lock()
        register(self)

    @classmethod
    def read(cls, path: Union[str, os.PathLike[str]]) -> Access:
        """Reads `{urls, ca_pem, trust, token?}`. RUVECTOR_CLUSTER_TOKEN replaces the token, unless it is empty.

        While it is used, the file is read again at most once a second. A bad file logs one warning, and the last good one
        stays in use. Raises ConfigError.
        """
        if not isinstance(path, (str, os.PathLike)) or '"ca_pem"' in str(path):
            raise ConfigError("access is no path: give the path of an access file, not its content")
        if str(path).startswith("rvc_") and not Path(path).exists():
            raise ConfigError("a token is given in place of an access file: put it into RUVECTOR_CLUSTER_TOKEN")
        # Links stay unresolved: Kubernetes replaces a secret by changing one.
        return cls(read_credentials(Path(path).absolute()))

    def after_fork(self) -> None:
        """For `forks`: called in the child."""
        self._reading = threading.Lock()

    @property
    def urls(self) -> tuple[str, ...]:
        """The control nodes."""
        return tuple(origin.url for origin in self._current().origins)

    @property
    def trust(self) -> str:
        """The cluster's trust id."""
        return self._current().trust

    def data_connection(self, addr: str, timeout: float = 15.0) -> http.client.HTTPConnection:
        """A TLS connection to the data node at `host:port`, which adds the token to each request. For one thread, and to be closed.

        It connects on first use, and anew after a fork, a change of the file, or when the node has closed it. `timeout` bounds
        each request from connecting to the end of its answer, in seconds.

        Raises ConfigError. Requests raise as those of http.client, and ssl.SSLError if the node fails verification.
        """
        origin = parse_origin(addr, "https") if isinstance(addr, str) else None
        if origin is None:
            raise ConfigError(f"addr is {addr!r}: give HOST:PORT of a data node, such as `route.primary.addr`")
        return DataConnection(origin, self._current, bound("timeout", timeout))

    def _current(self) -> Credentials:
        """For this package alone, since it has the token."""
        notice_fork()
        # One thread reads; the others go on with what there is.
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
            self._credentials, self._fault = read_credentials(self._credentials.path), None
        except ConfigError as error:
            if self._fault != str(error):
                self._fault = str(error)
                _log.warning("the last good access file stays in use: %s", self._fault)

    def __repr__(self) -> str:
        return f"Access(path={str(self._credentials.path)!r}, trust={self._credentials.trust!r})"
