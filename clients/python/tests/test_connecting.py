"""Names with several addresses."""

from __future__ import annotations

import socket
import time
import unittest
from contextlib import ExitStack
from unittest import mock

from ruvector_cluster.connecting import connect


class Connecting(unittest.TestCase):
    def setUp(self) -> None:
        self.open = ExitStack()
        self.addCleanup(self.open.close)

    def listener(self) -> socket.socket:
        return self.open.enter_context(socket.create_server(("127.0.0.1", 0), backlog=0))

    def silent(self) -> socket.socket:
        """A listener that neither accepts nor refuses further connections."""
        listener = self.listener()
        for _ in range(4):
            waiting = self.open.enter_context(socket.socket())
            waiting.setblocking(False)
            waiting.connect_ex(listener.getsockname())
        return listener

    def connect(self, listeners: list[socket.socket], within_s: float) -> socket.socket:
        places = [(socket.AF_INET, socket.SOCK_STREAM, 6, "", listener.getsockname()) for listener in listeners]
        with mock.patch("socket.getaddrinfo", return_value=places):
            return self.open.enter_context(connect(self.id(), 1, time.monotonic() + within_s))

    def test_unresponsive_address_leaves_time_for_the_next(self) -> None:
        second = self.listener()
        sock = self.connect([self.silent(), self.silent(), second], 20)
        self.assertEqual(sock.getpeername(), second.getsockname())

    def test_refusing_address_is_skipped(self) -> None:
        refuses = self.listener()
        second = self.listener()
        place = refuses.getsockname()
        refuses.close()
        with mock.patch.object(socket, "getaddrinfo") as names:
            names.return_value = [
                (socket.AF_INET, socket.SOCK_STREAM, 6, "", addr) for addr in (place, second.getsockname())
            ]
            sock = self.open.enter_context(connect(self.id(), 1, time.monotonic() + 20))
        self.assertEqual(sock.getpeername(), second.getsockname())

    def test_connect_times_out_if_no_address_responds(self) -> None:
        with self.assertRaises(OSError) as caught:
            self.connect([self.silent()], 0.3)
        self.assertIn("timed out waiting for a response", str(caught.exception))


if __name__ == "__main__":
    unittest.main()
