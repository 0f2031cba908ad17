"""Connects to whichever address of a host name responds first (Happy Eyeballs: RFC 8305, section 5).

An address may silently drop packets, such as an IPv6 address without a route. With sequential attempts, it would use up the whole
timeout.
"""

from __future__ import annotations

import errno
import math
import os
import selectors
import socket
import time
from collections import deque

from . import cancellation
from .resolving import Resolver

#: Delay before the next address is tried in parallel, unless all earlier attempts have failed. RFC 8305 recommends this value.
STAGGER_S = 0.25

_IN_PROGRESS = (0, errno.EINPROGRESS, errno.EWOULDBLOCK)
_resolver = Resolver()


def connect(host: str, port: int, until: float) -> socket.socket:
    """Connects before the deadline `until` (`time.monotonic`). Raises OSError."""
    cancellation.check()
    addresses = deque(_resolver.resolve(host, port, until))
    last: OSError = OSError(f"{host} has no address")
    with selectors.DefaultSelector() as selector:
        try:
            next_at = time.monotonic()
            while addresses or selector.get_map():
                now = time.monotonic()
                if now >= until:
                    raise socket.timeout("timed out waiting for a response")
                if addresses and (now >= next_at or not selector.get_map()):
                    next_at = now + STAGGER_S
                    family, kind, proto, _, address = addresses.popleft()
                    try:
                        selector.register(_begin(family, kind, proto, address), selectors.EVENT_WRITE)
                    except OSError as error:
                        last = error
                    continue
                wait_s = min(until, next_at if addresses else math.inf) - now
                for key, _ in cancellation.wait(selector.select, wait_s):
                    sock = key.fileobj
                    assert isinstance(sock, socket.socket)
                    selector.unregister(sock)
                    failed = sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
                    if failed == 0:
                        sock.setblocking(True)
                        return sock
                    sock.close()
                    last = OSError(failed, os.strerror(failed))
        finally:
            for key in list(selector.get_map().values()):
                assert isinstance(key.fileobj, socket.socket)
                key.fileobj.close()
    raise last


def _begin(family: int, kind: int, proto: int, address: object) -> socket.socket:
    sock = socket.socket(family, kind, proto)
    sock.setblocking(False)
    failed = sock.connect_ex(address)  # type: ignore[arg-type]
    if failed not in _IN_PROGRESS:
        sock.close()
        raise OSError(failed, os.strerror(failed))
    return sock
