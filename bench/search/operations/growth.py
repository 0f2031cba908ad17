"""Compares each operation's time and memory at the smallest size with those at the largest."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator

from ..report import Finding
from .options import Build

#: Ten times the size may cost twelve times as much.
_ALLOWANCE = 1.2


class Growth:
    def __init__(self) -> None:
        self._samples: dict[str, dict[Build, list[tuple[int, float, int]]]] = defaultdict(lambda: defaultdict(list))

    def add(self, operation: str, build: Build, size: int, duration_s: float, peak_bytes: int) -> None:
        self._samples[operation][build].append((size, duration_s, peak_bytes))

    def findings(self) -> Iterator[tuple[str, Finding]]:
        for operation, by_build in self._samples.items():
            ends = [(min(samples), max(samples)) for samples in by_build.values()]
            ratios = [[large / small for small, large in zip(*pair)] for pair in ends]
            cells = [f"{time:.1f} x / {memory:.1f} x" if size > 1 else "-" for size, time, memory in ratios] + ["-"]
            size, *costs = ratios[0]
            if size > 1:
                what, limit = f"{operation}: time / peak memory at {size:g} times the size", _ALLOWANCE * size
                yield f"{ends[0][1][0]:,}", Finding(what, cells[0], cells[1], f"at most {limit:g} x", max(costs) <= limit)
