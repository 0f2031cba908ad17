"""The progress log, and the table of measured values with the requirements that they must meet."""

from __future__ import annotations

import os
import platform
import time
import traceback
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

MIB = 1 << 20
_MIN_RELATIVE_SPEED = 0.9
_STARTED = time.monotonic()


class Failure(Exception):
    """A measurement cannot continue."""


def progress(text: str) -> None:
    print(f"[{time.monotonic() - _STARTED:7.1f} s] {text}", flush=True)


@dataclass(frozen=True)
class Finding:
    """One row of the table. It is only for information if it has no requirement."""

    what: str
    measured: str
    peer: str = "-"
    required: str | None = None
    #: None if the run lacks an input that the check needs.
    holds: bool | None = None

    def row(self, size: str) -> str:
        verdict = "-" if self.required is None else {True: "met", False: "**missed**", None: "not checked"}[self.holds]
        cells = (self.what, size, self.measured, self.peer, self.required or "-", verdict)
        # An error message may contain characters that end a cell or a row.
        return "| " + " | ".join(cell.replace("|", " ").replace("\n", " ") for cell in cells) + " |"


def against_build(what: str, measured: str, other: tuple[str, float] | None) -> Finding:
    """`other` has the compared build's result, and this build's speed as a multiple of that one's."""
    required = f"at least {_MIN_RELATIVE_SPEED} x"
    if other is None:
        return Finding(what, measured, "needs --compare", required)
    description, speed = other
    return Finding(what, f"{measured}: {speed:.2f} x", f"compared build: {description}", required, speed >= _MIN_RELATIVE_SPEED)


def guarded(name: str, findings: Iterator[Finding]) -> Iterator[Finding]:
    """Turns an error into a missed requirement, so that the other measurements still run."""
    try:
        yield from findings
    except Exception as error:
        traceback.print_exc()
        yield Finding(f"remaining rows of {name}", f"error: {error}", required="no error", holds=False)


class Report:
    """Collects the findings of a run."""

    def __init__(self, title: str = "Search", peer: str = "Peer") -> None:
        self._title = title
        self._peer = peer
        self._rows: list[tuple[str, Finding]] = []
        self._notes: list[str] = []

    def note(self, text: str) -> None:
        """Adds a line above the table, which says what was measured. A repeated line is printed once."""
        if text not in self._notes:
            self._notes.append(text)

    def add(self, size: str, finding: Finding) -> None:
        progress(finding.row(size))
        self._rows.append((size, finding))

    def finish(self) -> bool:
        """Prints the Markdown table. Returns whether no requirement was missed."""
        print(f"\n{self._title} on {_machine()}\n")
        for note in self._notes:
            print(f"- {note}")
        print(f"\n| Measurement | Vectors | Measured | {self._peer} | Required | Result |\n|---|---|---|---|---|---|")
        for size, finding in self._rows:
            print(finding.row(size))
        verdicts = [finding.holds for _, finding in self._rows if finding.required is not None]
        met, missed, unchecked = (verdicts.count(verdict) for verdict in (True, False, None))
        print(f"\n{'FAILED' if missed else 'OK'}: {met} met, {missed} missed, {unchecked} not checked")
        return missed == 0


def _machine() -> str:
    lines = Path("/proc/cpuinfo").read_text().splitlines()
    cpu = next((line.partition(": ")[2] for line in lines if line.startswith("model name")), "unknown")
    return f"{os.cpu_count()} cores ({cpu}), Linux {platform.release().partition('-')[0]}"
