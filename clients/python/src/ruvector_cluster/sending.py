"""Sends one request of a batch on its own thread, so that the batch can have several in flight."""

from __future__ import annotations

import math
import threading
from typing import Callable, Optional

from . import cancellation


class Sending:
    """One request in flight. `send` gets a callback to report that the request may have taken effect, and returns the item count."""

    def __init__(self, positions: list[int], ids: frozenset[str], send: Callable[[Callable[[], None]], int]) -> None:
        #: The positions of the request's items in the batch's input.
        self.positions = positions
        self.ids = ids
        #: The outcome. Valid after `wait`.
        self.done = 0
        self.error: Optional[BaseException] = None
        self.may_be_done = False
        self._send = send
        self._cancellation = cancellation.Cancellation()
        self._ended = threading.Event()

    def start(self) -> None:
        """Sends the request in the background."""
        try:
            threading.Thread(target=self._run_in_background, name="ruvector-cluster-batch", daemon=True).start()
        except RuntimeError:
            # Python can't start a thread while the interpreter exits.
            self.run()

    def run(self) -> None:
        """Sends the request on this thread."""
        try:
            self.done = self._send(self._note_unknown)
        except Exception as error:
            self.error = error
        self._ended.set()

    def _run_in_background(self) -> None:
        try:
            self._cancellation.run(self.run)
        except BaseException as error:
            self.error = error
            self._ended.set()

    def _note_unknown(self) -> None:
        self.may_be_done = True

    def wait(self) -> None:
        """Waits for the outcome. The request's deadline bounds the wait. Raises Cancelled."""
        cancellation.wait(self._ended.wait, math.inf)

    def cancel(self) -> None:
        """Closes the request's connection and stops its retries, without blocking."""
        self._cancellation.cancel()
