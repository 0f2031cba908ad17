"""The arguments of the command line."""

from __future__ import annotations

import argparse
from dataclasses import dataclass
from typing import Optional

from ..model.collections import DEFAULT_COLLECTION

#: The flags that messages name.
ID_COLUMN, VECTOR_COLUMN = "--id-column", "--vector-column"


@dataclass(frozen=True)
class Options:
    """The arguments of `import`."""

    file: str
    url: Optional[str]
    access: Optional[str]
    collection: str
    id_column: Optional[str]
    vector_column: Optional[str]
    id_prefix: str


def parse_options() -> Options:
    """Parses `sys.argv`. Exits after bad usage, and after printing the help."""
    parser = argparse.ArgumentParser(prog="python -m ruvector_cluster")
    summary = "Imports a Parquet file. Columns other than the id and the vector become metadata."
    command = parser.add_subparsers(required=True, metavar="COMMAND").add_parser("import", help=summary, description=summary)
    command.add_argument("file", metavar="FILE.parquet")
    url = command.add_argument("--url", metavar="ADDRESS", help="HOST:PORT of any node, or several with commas")
    command.add_argument("--collection", metavar="NAME", default=DEFAULT_COLLECTION, help="an existing collection (default: %(default)s)")
    command.add_argument("--access", metavar="FILE", help="the access file of a secure cluster, which also has its addresses")
    command.add_argument(ID_COLUMN, metavar="NAME", help="default: `id`, or else the row numbers from 0")
    command.add_argument(VECTOR_COLUMN, metavar="NAME", help="default: `vector`, or else the only column with lists of floats")
    command.add_argument("--id-prefix", metavar="TEXT", default="", help="precedes every id")
    options = Options(**vars(parser.parse_args()))
    if options.url is None and options.access is None:
        command.error(str(argparse.ArgumentError(url, "is required without an access file")))
    return options
