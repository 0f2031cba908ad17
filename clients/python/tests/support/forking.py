"""Runs work in a forked child, and returns its result to the parent."""

from __future__ import annotations

import json
import os
import select
import signal
import traceback
import warnings
from typing import Any, Callable

from .waiting import DEADLINE_S


class Child:
    """Runs `work` in a child. Its result must be serializable as JSON."""

    def __init__(self, work: Callable[[], Any], fork: Callable[[], int] = os.fork) -> None:
        self._answers, answer = os.pipe()
        with warnings.catch_warnings():
            # Python 3.12 and later warn about forking with threads, which is what these tests do.
            warnings.simplefilter("ignore", DeprecationWarning)
            self._pid = fork()
        if self._pid == 0:
            _work_and_end(work, answer)
        os.close(answer)

    def answer(self) -> Any:
        """Waits for the result. Fails if the child failed or hangs."""
        said = b""
        try:
            while select.select([self._answers], [], [], DEADLINE_S)[0]:
                piece = os.read(self._answers, 1 << 16)
                if not piece:
                    break
                said += piece
        finally:
            os.close(self._answers)
            os.kill(self._pid, signal.SIGKILL)
            os.waitpid(self._pid, 0)
        if not said:
            raise AssertionError(f"the child said nothing within {DEADLINE_S} s")
        answer = json.loads(said)
        if "failed" in answer:
            raise AssertionError(f"the child failed:\n{answer['failed']}")
        return answer["done"]


def _work_and_end(work: Callable[[], Any], answer: int) -> None:
    try:
        said = {"done": work()}
    except BaseException:
        said = {"failed": traceback.format_exc()}
    os.write(answer, json.dumps(said).encode())
    # Skip the cleanup of the parent's tests.
    os._exit(0)
