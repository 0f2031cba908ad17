"""The command line, and the builds that it names."""

from __future__ import annotations

import argparse
import subprocess
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from ..options import numbers

PARTS = ("move", "split", "restart", "restart-small", "rolling")
#: Each of 8 shards must be large enough for an index.
_MIN_VECTORS = 2_000


@dataclass(frozen=True)
class Build:
    #: Distinguishes the directories of the two builds, which may have the same version.
    name: str
    bin_dir: Path

    def version(self) -> str:
        return subprocess.check_output([self.bin_dir / "vector-node", "--version"], text=True).split()[1]


@dataclass(frozen=True)
class Options:
    bin_dir: Path
    work_dir: Path
    cache_dir: Path
    vectors: list[int]
    small_vectors: list[int]
    only: list[str]
    compare: Path | None

    @property
    def builds(self) -> list[Build]:
        """The measured build, and then the compared one, if any."""
        return [Build("measured", self.bin_dir), *([Build("compared", self.compare)] if self.compare else [])]


def parse() -> Options:
    """Exits with 2 if an option is invalid."""
    parser = argparse.ArgumentParser(prog="scripts/bench.sh operations", usage="%(prog)s [OPTION]... (see scripts/bench.sh --help)")
    for flag in ("--bin-dir", "--work-dir", "--cache-dir"):
        parser.add_argument(flag, type=lambda text: Path(text).resolve(), required=True)
    parser.add_argument("--vectors", type=partial(numbers, least=_MIN_VECTORS), default=[20_000, 200_000])
    parser.add_argument("--small-vectors", type=partial(numbers, least=_MIN_VECTORS), default=[500_000, 5_000_000])
    parser.add_argument("--only", type=_parts, default=list(PARTS))
    parser.add_argument("--compare", type=Path)
    options = Options(**vars(parser.parse_args()))
    for name in ("ruvector-cluster", "vector-node"):
        if not (options.bin_dir / name).is_file():
            parser.error(f"--bin-dir {options.bin_dir} has no {name}")
    return options


def _parts(text: str) -> list[str]:
    for name in text.split(","):
        if name not in (*PARTS, "data"):
            raise argparse.ArgumentTypeError(f"'{name}' is not one of {', '.join(PARTS)} and data")
    return text.split(",")
