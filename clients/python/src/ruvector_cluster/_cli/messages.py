"""Prints notes, warnings and the progress to stderr."""

from __future__ import annotations

import sys
from typing import Optional


class Messages:
    """Prints each message once, however many files or rows cause it."""

    def __init__(self) -> None:
        self._said: set[str] = set()

    def say(self, line: str, topic: Optional[str] = None) -> None:
        """Of the lines with one `topic`, only the first is printed."""
        if (topic or line) not in self._said:
            self._said.add(topic or line)
            show_progress("")
            print(line, file=sys.stderr)


def show_progress(text: str) -> None:
    """Replaces the last line of a terminal."""
    if sys.stderr.isatty():
        print(f"\r\x1b[K{text}", end="", file=sys.stderr, flush=True)


def counted(count: int, noun: str) -> str:
    return f"{count} {noun}" + ("" if count == 1 else "s")
