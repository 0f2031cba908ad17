"""Virtual time for the client."""

from __future__ import annotations

import time
import unittest
from unittest import mock

from ruvector_cluster.caller import Caller


class VirtualClock:
    """Replaces `time.monotonic` until the test ends. It moves only by `advance`, and by the client's pauses between attempts."""

    def __init__(self, test: unittest.TestCase) -> None:
        self._began = time.monotonic()
        self.elapsed_s = 0.0
        for patch in (mock.patch("time.monotonic", self._now), mock.patch.object(Caller, "pause", self.advance)):
            patch.start()
            test.addCleanup(patch.stop)

    def _now(self) -> float:
        return self._began + self.elapsed_s

    def advance(self, seconds: float) -> None:
        self.elapsed_s += seconds
