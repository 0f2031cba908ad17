"""The HTTP transport: one request and its response, over pooled connections.

Every socket operation ends at a deadline (`until`, by `time.monotonic`), even if the peer trickles bytes.

Invariants:
- Only `Connection` adds the token, and only the token of the credentials with which it verified its peer.
- Closing a connection resets it, also when the process is killed. Otherwise the kernel would go on sending an abandoned request.
"""

from __future__ import annotations

import http.client
import io
import math
import socket
import ssl
import struct
import sys
import threading
import time
import zlib
from dataclasses import dataclass, replace
from typing import Callable, Mapping, Optional, Union

from .cancellation import aborted_by
from .connecting import connect as connect_to
from .credentials import Credentials, NodeKind, PeerRejected
from .errors import ClientClosed
from .forks import register
from .origin import Origin

#: Maximum size of a response, in bytes after decompression. A map of a million shards takes about 90 MB.
MAX_ANSWER_BYTES = 256 << 20

#: Maximum number of idle connections per node.
MAX_IDLE = 8

_CHUNK_BYTES = 64 << 10

#: The `struct linger` that is on, with a timeout of 0.
_RESET_ON_CLOSE = struct.pack("hh" if sys.platform == "win32" else "ii", 1, 0)


class ExchangeFailed(Exception):
    """A request got no response. `sent`: it may have reached the node. `is_untrusted`: the node failed TLS verification.

    `is_other_kind`: it failed because of the name in its certificate.
    """

    def __init__(self, why: str, *, sent: bool, is_untrusted: bool = False, is_other_kind: bool = False) -> None:
        super().__init__(why)
        self.sent = sent
        self.is_untrusted = is_untrusted
        self.is_other_kind = is_other_kind


@dataclass(frozen=True)
class Request:
    """An HTTP request. `target` is the path with its query string."""

    method: str
    target: str
    headers: Mapping[str, str]
    body: Optional[bytes] = None
    #: Whether a pool may send it again by itself, if a pooled connection fails.
    may_resend: bool = True


@dataclass(frozen=True)
class Answer:
    """An HTTP response. Header names are in lower case."""

    status: int
    headers: Mapping[str, str]
    body: bytes


class _Reading(io.RawIOBase):
    """The read half of a socket. Each read ends at the deadline."""

    def __init__(self, wire: _Wire) -> None:
        self._wire = wire
        self._half = wire.sock.makefile("rb", buffering=0)

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Union[bytearray, memoryview]) -> Optional[int]:  # type: ignore[override]
        self._wire.arm()
        with aborted_by(self._wire.abort):
            return self._half.readinto(buffer)

    def close(self) -> None:
        if not self.closed:
            super().close()
            self._half.close()


class _Wire:
    """The subset of the socket interface that http.client uses, with one deadline for all operations."""

    def __init__(self, sock: socket.socket) -> None:
        self.sock = sock
        self.until = math.inf
        register(self)

    def after_fork(self) -> None:
        """Closes the child's copy of the descriptor. The parent's connection stays open."""
        handle = self.sock.detach()
        if handle >= 0:
            socket.close(handle)

    def arm(self) -> None:
        left_s = self.until - time.monotonic()
        if left_s <= 0:
            raise socket.timeout("timed out waiting for a response")
        self.sock.settimeout(None if math.isinf(left_s) else left_s)

    def sendall(self, data: bytes) -> None:
        # The `sendall` of a TLS socket would restart its timeout with each chunk.
        left = memoryview(data).cast("B")
        while left:
            self.arm()
            with aborted_by(self.abort):
                left = left[self.sock.send(left) :]

    def abort(self) -> None:
        try:
            # The `shutdown` of a TLS socket first turns TLS off, so the other thread could send its token in plaintext.
            socket.socket.shutdown(self.sock, socket.SHUT_RDWR)
        except OSError:
            # The socket is already closed.
            return

    def makefile(self, _mode: str) -> io.BufferedReader:
        return io.BufferedReader(_Reading(self), _CHUNK_BYTES)

    def close(self) -> None:
        self.sock.close()


class Connection(http.client.HTTPConnection):
    """A connection to one node, over TLS if there are `credentials`. Only `abort` is thread-safe."""

    kind: NodeKind = "control"
    # Otherwise http.client would reopen a closed connection without TLS.
    auto_open = 0

    def __init__(self, origin: Origin, credentials: Optional[Credentials]) -> None:
        super().__init__(origin.host, origin.port)
        self.origin = origin
        self.credentials = credentials
        self._wire: Optional[_Wire] = None

    def bound(self, until: float) -> None:
        """Sets the deadline for all further operations."""
        if self._wire is not None:
            self._wire.until = until

    def open(self, until: float, connected: Optional[Callable[[Connection], None]] = None) -> None:
        """Connects. Calls `connected` as soon as `abort` works, which is before the handshake. Raises OSError."""
        sock = connect_to(*self._address(), until)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET_ON_CLOSE)
        if self.credentials is not None:
            sock = self.credentials.wrap(sock, self.kind)
        self._wire = _Wire(sock)
        self._wire.until = until
        try:
            if connected is not None:
                connected(self)
            self._handshake(self._wire)
        except BaseException:
            sock.close()
            raise
        self.sock = self._wire

    def _handshake(self, wire: _Wire) -> None:
        if self.credentials is None:
            return
        assert isinstance(wire.sock, ssl.SSLSocket)
        wire.arm()
        try:
            with aborted_by(wire.abort):
                wire.sock.do_handshake()
        except ssl.SSLError as error:
            # A node that is stopping or overloaded closes the connection. Some Python versions have no exception class for that.
            hung_up = isinstance(error, (ssl.SSLEOFError, ssl.SSLZeroReturnError, ssl.SSLSyscallError))
            if hung_up or error.reason == "UNEXPECTED_EOF_WHILE_READING":
                raise
            raise self.credentials.rejection(self.origin, self.kind, error) from error
        self.credentials.check_identity(self.origin, self.kind, wire.sock)

    def putrequest(self, method: str, url: str, skip_host: bool = False, skip_accept_encoding: bool = False) -> None:
        super().putrequest(method, url, skip_host, skip_accept_encoding)
        if self.credentials is not None and self.credentials.token is not None:
            self.putheader("Authorization", f"Bearer {self.credentials.token}")

    def _address(self) -> tuple[str, int]:
        return self.origin.host, self.origin.port

    def is_alive(self) -> bool:
        """Returns whether an idle connection is still open, which means that there is neither data nor EOF to read."""
        if self._wire is None:
            return False
        try:
            self._wire.sock.settimeout(0)
            self._wire.sock.recv(1)
        except (BlockingIOError, InterruptedError, ssl.SSLWantReadError):
            return True
        except OSError:
            return False
        return False

    def abort(self) -> None:
        """Interrupts any operation on this connection. Called from another thread."""
        wire = self._wire
        if wire is not None:
            wire.abort()


class Pool:
    """A connection pool for all nodes of one kind. Thread-safe."""

    def __init__(self, credentials: Callable[[], Optional[Credentials]], kind: NodeKind = "control") -> None:
        self._kind = kind
        self._credentials = credentials
        self._lock = threading.Lock()
        self._idle: dict[Origin, list[Connection]] = {}
        self._is_closed = False

    def after_fork(self) -> None:
        """Discards the parent's connections."""
        self._lock, self._idle = threading.Lock(), {}

    def exchange(self, origin: Origin, request: Request, until: float, on_resend: Callable[[], Mapping[str, str]] = dict) -> Answer:
        """Sends `request` and reads the whole response. Raises ExchangeFailed and ClientClosed.

        `on_resend` is called before the request is sent a second time, and returns the headers to replace. The response says
        nothing about the first attempt, which may still take effect.
        """
        credentials = self._credentials()
        connection = self._take(origin, credentials)
        if connection is None:
            return self._exchange_on(connect(origin, credentials, until, kind=self._kind), request, until)
        try:
            return self._exchange_on(connection, request, until)
        except ExchangeFailed:
            # The pooled connection may have been stale. Resending is safe: the request is a read, or has an identity.
            if time.monotonic() >= until or not request.may_resend:
                raise
        request = replace(request, headers={**request.headers, **on_resend()})
        try:
            return self._exchange_on(connect(origin, credentials, until, kind=self._kind), request, until)
        except ExchangeFailed as error:
            raise ExchangeFailed(str(error), sent=True, is_untrusted=error.is_untrusted) from error

    def _exchange_on(self, connection: Connection, request: Request, until: float) -> Answer:
        # Control nodes gzip the map. `finish` decompresses it.
        with_gzip = replace(request, headers={**request.headers, "Accept-Encoding": "gzip"})
        try:
            response = begin(connection, with_gzip, until)
            answer = finish(connection, response)
        except BaseException:
            # After a KeyboardInterrupt, the traceback would keep the connection open.
            connection.close()
            raise
        if response.will_close:
            connection.close()
        else:
            self._release(connection)
        return answer

    def _take(self, origin: Origin, credentials: Optional[Credentials]) -> Optional[Connection]:
        while True:
            with self._lock:
                if self._is_closed:
                    raise ClientClosed("the client is closed")
                idle = self._idle.get(origin)
                if not idle:
                    return None
                connection = idle.pop()
            if connection.credentials == credentials and connection.is_alive():
                return connection
            connection.close()

    def _release(self, connection: Connection) -> None:
        with self._lock:
            idle = self._idle.setdefault(connection.origin, [])
            if not self._is_closed and len(idle) < MAX_IDLE:
                idle.append(connection)
                return
        connection.close()

    def close(self) -> None:
        """Closes the idle connections. A connection in use is closed when its request ends."""
        with self._lock:
            self._is_closed = True
            idle = [connection for kept in self._idle.values() for connection in kept]
            self._idle.clear()
        for connection in idle:
            connection.close()


def connect(
    origin: Origin,
    credentials: Optional[Credentials],
    until: float,
    connected: Optional[Callable[[Connection], None]] = None,
    kind: NodeKind = "control",
) -> Connection:
    """Opens a new connection. Raises ExchangeFailed."""
    connection = Connection(origin, credentials)
    connection.kind = kind
    try:
        connection.open(until, connected)
    except PeerRejected as error:
        raise ExchangeFailed(str(error), sent=False, is_untrusted=True, is_other_kind=error.is_other_kind) from error
    except (OSError, UnicodeError) as error:
        raise ExchangeFailed(described(error), sent=False) from error
    return connection


def begin(connection: Connection, request: Request, until: float) -> http.client.HTTPResponse:
    """Sends `request` and reads the response headers. On failure, closes the connection and raises ExchangeFailed."""
    connection.bound(until)
    try:
        connection.request(request.method, request.target, body=request.body, headers=dict(request.headers))
        return connection.getresponse()
    except (OSError, http.client.HTTPException) as error:
        connection.close()
        raise ExchangeFailed(described(error), sent=True) from error


def finish(connection: Connection, response: http.client.HTTPResponse) -> Answer:
    """Reads the response body. On failure, closes the connection and raises ExchangeFailed."""
    try:
        body = _read_whole(response)
    except (OSError, http.client.HTTPException) as error:
        response.close()
        connection.close()
        raise ExchangeFailed(described(error), sent=True) from error
    return Answer(response.status, {name.lower(): value for name, value in response.getheaders()}, body)


def _read_whole(response: http.client.HTTPResponse) -> bytes:
    announced, decompressor = response.length, _decompressor_for(response.getheader("Content-Encoding"))
    chunks, read, length = [], 0, 0
    while chunk := response.read(_CHUNK_BYTES):
        read += len(chunk)
        if decompressor is not None:
            chunk = _decompress(decompressor, chunk)
        chunks.append(chunk)
        length += len(chunk)
        if length > MAX_ANSWER_BYTES:
            raise http.client.HTTPException(f"the response is larger than {MAX_ANSWER_BYTES} bytes")
    if (announced is not None and read < announced) or (decompressor is not None and read > 0 and not decompressor.eof):
        raise http.client.HTTPException("the response was truncated")
    return b"".join(chunks)


def _decompressor_for(coding: Optional[str]) -> Optional[zlib._Decompress]:
    # 16 selects the gzip header and trailer.
    return zlib.decompressobj(zlib.MAX_WBITS | 16) if (coding or "").lower() == "gzip" else None


def _decompress(decompressor: zlib._Decompress, chunk: bytes) -> bytes:
    try:
        return decompressor.decompress(chunk)
    except zlib.error as error:
        raise http.client.HTTPException(f"cannot decompress the response: {error}") from error


def described(error: Exception) -> str:
    """Formats an error as one line."""
    if isinstance(error, socket.timeout):
        return "timed out waiting for a response"
    text = str(error)
    return f"{type(error).__name__}: {text}" if text else type(error).__name__
