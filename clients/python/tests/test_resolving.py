"""Name servers that fail or hang."""

import math
import socket
import threading
import time
import unittest
from unittest import mock

from ruvector_cluster.resolving import Resolver
from support.waiting import wait_for

OLD, NEW = ([(socket.AF_INET, socket.SOCK_STREAM, 6, "", (host, 1))] for host in ("127.0.0.1", "127.0.0.2"))


class Resolving(unittest.TestCase):
    def setUp(self):
        patch = mock.patch("socket.getaddrinfo", return_value=OLD)
        self.names = patch.start()
        self.addCleanup(patch.stop)
        self.resolver = Resolver()
        self.assertEqual(self.resolve("n1"), OLD)

    def resolve(self, host, within_s=math.inf):
        return self.resolver.resolve(host, 1, time.monotonic() + within_s)

    def test_the_last_addresses_are_used_until_the_name_resolves_again(self):
        self.names.side_effect = socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")
        self.assertEqual(self.resolve("n1"), OLD)
        with self.assertRaises(socket.gaierror):
            self.resolve("n2")
        self.names.side_effect, self.names.return_value = None, NEW
        wait_for("the new address", lambda: self.resolve("n1") == NEW)

    def test_hanging_name_server_respects_the_deadline(self):
        answers = threading.Event()
        self.addCleanup(answers.set)
        self.names.side_effect = lambda *_, **__: answers.wait() and NEW
        for _ in range(3):
            self.assertEqual(self.resolve("n1"), OLD)
        with self.assertRaisesRegex(OSError, "n2 was not resolved in time"):
            self.resolve("n2", 0.05)
        wait_for("one more lookup for each name", lambda: self.names.call_count == 3)
