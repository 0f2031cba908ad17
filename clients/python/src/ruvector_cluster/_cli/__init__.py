"""The command line, which imports Parquet files. `vector-node import` reads the other formats.

`options` parses the arguments, `parquet` reads the file, `arrow` converts its columns, and `importing` writes the points.
"""

from __future__ import annotations

import sys

from ..errors import ClusterError
from .importing import run_import
from .options import parse_options


def main() -> int:
    """Runs the command, and returns its exit status: 1 after an error, and 130 after an interrupt. Bad usage exits with 2."""
    options = parse_options()
    try:
        print(run_import(options))
    except ClusterError as error:
        print(f"error: {error}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        print("error: interrupted; it is safe to repeat the import", file=sys.stderr)
        return 130
    return 0
