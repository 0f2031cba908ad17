"""The command line, which imports Parquet files. `vector-node import` reads the other formats.

`options` parses the arguments, `parts` finds the files, `parquet` reads one, and `layout` gives its columns their roles.
`dataset` makes points of them with `arrow` and `column_types`, and `importing` writes those.
"""

from __future__ import annotations

import sys

from ..errors import ClusterError
from .options import parse_options


def main() -> int:
    """Runs the command, and returns its exit status: 1 after an error, and 130 after an interrupt. Bad usage exits with 2."""
    options = parse_options()
    try:
        from .importing import run_import
    except ModuleNotFoundError as error:
        print(f"error: reading Parquet needs pyarrow ({error}): install the extra `parquet`, or run `pip install pyarrow`", file=sys.stderr)
        return 1
    try:
        print(run_import(options))
    except ClusterError as error:
        print(f"error: {error}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        print("error: interrupted; it is safe to repeat the import", file=sys.stderr)
        return 130
    return 0
