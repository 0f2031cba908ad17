"""The command line. `scripts/bench.sh --help` describes it for users."""

from __future__ import annotations

import argparse
from dataclasses import dataclass
from pathlib import Path

from .dataset import MAX_REAL

#: The rows that are measured on one loaded cluster, in their order. `flat` is the part of `exact` and `memory` that needs no index.
SEARCH_ROWS = ("flat", "exact", "indexed", "filters", "memory", "restart", "kill", "move", "churn")
#: These rows are compared with another build, and so is `builds`.
TRANSFER_ROWS = ("load", "copy")
ROWS = (*SEARCH_ROWS, *TRANSFER_ROWS, "builds", "empty")

#: A larger data set gets one copy of each shard instead of three, to fit into one machine's memory.
_MAX_REPLICATED = 250_000
_MIN_VECTORS = 1_000


@dataclass(frozen=True)
class Options:
    bin_dir: Path
    work_dir: Path
    cache_dir: Path
    vectors: list[int]
    #: Some of `ROWS`. The name `data` measures nothing, and so only prepares the vectors.
    only: list[str]
    shards: int
    data: str | None
    compare: Path | None

    def wants(self, *rows: str) -> bool:
        return any(row in self.only for row in rows)

    def kind(self, size: int) -> str:
        return self.data or ("real" if size <= MAX_REAL else "synthetic")


def copies(size: int) -> int:
    return 3 if size <= _MAX_REPLICATED else 1


def parse() -> Options:
    """Exits with 2 if an option is invalid."""
    parser = argparse.ArgumentParser(prog="scripts/bench.sh search", usage="%(prog)s [OPTION]... (see scripts/bench.sh --help)")
    for flag in ("--bin-dir", "--work-dir", "--cache-dir"):
        parser.add_argument(flag, type=Path, required=True)
    parser.add_argument("--vectors", type=_sizes, default=[100_000, 1_000_000])
    parser.add_argument("--only", type=_rows, default=list(ROWS))
    parser.add_argument("--shards", type=int, default=6)
    parser.add_argument("--data", choices=("real", "synthetic"))
    parser.add_argument("--compare", type=Path)
    options = Options(**vars(parser.parse_args()))
    if not 3 <= options.shards <= min(options.vectors) // 10:
        parser.error("--shards must be at least 3, so that each node has a primary, and at most a tenth of --vectors")
    if options.data == "real" and max(options.vectors) > MAX_REAL:
        parser.error(f"--data real has at most {MAX_REAL:,} vectors: pass a smaller --vectors")
    if options.only == ["builds"] and options.compare is None:
        parser.error("--only builds needs --compare")
    return options


def _sizes(text: str) -> list[int]:
    if not all(size.isdecimal() and int(size) >= _MIN_VECTORS for size in text.split(",")):
        raise argparse.ArgumentTypeError(f"'{text}' is not a list of numbers of at least {_MIN_VECTORS}")
    return [int(size) for size in text.split(",")]


def _rows(text: str) -> list[str]:
    for row in text.split(","):
        if row not in (*ROWS, "data"):
            raise argparse.ArgumentTypeError(f"'{row}' is not one of {', '.join(ROWS)} and data")
    return text.split(",")
