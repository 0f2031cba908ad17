"""The command line. `scripts/bench.sh --help` describes it for users."""

from __future__ import annotations

import argparse
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from .costs import ROUNDS
from .dataset import DIMENSIONS, MAX_REAL, QUERIES

#: The rows that share one data node with a default collection.
COMPARISON_ROWS = ("indexing", "cpu", "exact-hnsw")
ONE_NODE_ROWS = (*COMPARISON_ROWS, "exact-flat", "i8-memory", "i8-recall", "i8-disk")
#: The rows that are measured on one loaded cluster of three data nodes, in their order.
SEARCH_ROWS = ("indexed", "filters", "memory", "restart", "kill", "move", "churn")
#: These rows are compared with another build, and so is `builds`.
TRANSFER_ROWS = ("load", "copy")
THREE_NODE_ROWS = (*SEARCH_ROWS, *TRANSFER_ROWS, "builds", "empty")
ROWS = (*ONE_NODE_ROWS, *THREE_NODE_ROWS)
#: The names for several rows.
_GROUPS = {"one-node": ONE_NODE_ROWS, "three-nodes": THREE_NODE_ROWS, "exact": ("exact-flat", "exact-hnsw")}
PEERS = ("pgvector", "chroma")

#: A larger data set gets one copy of each shard instead of three, to fit into one machine's memory.
_MAX_REPLICATED = 250_000
_MIN_VECTORS = 1_000


@dataclass(frozen=True)
class Options:
    bin_dir: Path
    work_dir: Path
    cache_dir: Path
    vectors: list[int]
    #: The number of synthetic vectors of `i8-memory` and `i8-recall`.
    memory_vectors: int
    disk_dimensions: list[int]
    queries: int
    rounds: int
    #: Some of `PEERS`.
    peers: list[str]
    #: Some of `ROWS`. The name `data` measures nothing, and so only prepares the vectors.
    only: list[str]
    shards: int
    data: str | None
    compare: Path | None

    def wants(self, *rows: str) -> bool:
        return any(row in self.only for row in rows)

    def kind(self, size: int) -> str:
        return self.data or ("real" if size <= MAX_REAL else "synthetic")

    @property
    def data_dir(self) -> Path:
        return self.cache_dir / "data"


def copies(size: int) -> int:
    return 3 if size <= _MAX_REPLICATED else 1


def parse() -> Options:
    """Exits with 2 if an option is invalid."""
    parser = argparse.ArgumentParser(prog="scripts/bench.sh search", usage="%(prog)s [OPTION]... (see scripts/bench.sh --help)")
    for flag in ("--bin-dir", "--work-dir", "--cache-dir"):
        parser.add_argument(flag, type=lambda text: Path(text).resolve(), required=True)
    parser.add_argument("--vectors", type=partial(numbers, least=_MIN_VECTORS), default=[100_000])
    parser.add_argument("--memory-vectors", type=partial(number, least=_MIN_VECTORS), default=1_000_000)
    parser.add_argument("--disk-dimensions", type=partial(numbers, least=2), default=[DIMENSIONS, 1_024])
    parser.add_argument("--queries", type=partial(number, least=10), default=QUERIES)
    parser.add_argument("--rounds", type=partial(number, least=1), default=ROUNDS)
    parser.add_argument("--peers", type=_peers, default=list(PEERS))
    parser.add_argument("--only", type=_rows, default=list(ROWS))
    parser.add_argument("--shards", type=int, default=6)
    parser.add_argument("--data", choices=("real", "synthetic"))
    parser.add_argument("--compare", type=Path)
    options = Options(**vars(parser.parse_args()))
    if not 3 <= options.shards <= min(options.vectors) // 10:
        parser.error("--shards must be at least 3, so that each node has a primary, and at most a tenth of --vectors")
    if options.queries > QUERIES:
        parser.error(f"--queries must be at most {QUERIES}")
    if options.data == "real" and max(options.vectors) > MAX_REAL:
        parser.error(f"--data real has at most {MAX_REAL:,} vectors: pass a smaller --vectors")
    if options.only == ["builds"] and options.compare is None:
        parser.error("--only builds needs --compare")
    return options


def number(text: str, least: int) -> int:
    if not text.isdecimal() or int(text) < least:
        raise argparse.ArgumentTypeError(f"'{text}' is not a number of at least {least}")
    return int(text)


def numbers(text: str, least: int) -> list[int]:
    return list(dict.fromkeys(number(part, least) for part in text.split(",")))


def _rows(text: str) -> list[str]:
    for name in text.split(","):
        if name not in (*ROWS, *_GROUPS, "data"):
            raise argparse.ArgumentTypeError(f"'{name}' is not one of {', '.join((*_GROUPS, *ROWS))} and data")
    return [row for name in text.split(",") for row in _GROUPS.get(name, (name,))]


def _peers(text: str) -> list[str]:
    names = [] if text == "none" else text.split(",")
    if not set(names) <= set(PEERS):
        raise argparse.ArgumentTypeError(f"'{text}' is neither none nor a list of {' and '.join(PEERS)}")
    return list(dict.fromkeys(names))
