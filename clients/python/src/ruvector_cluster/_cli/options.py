"""The arguments of the command line."""

from __future__ import annotations

import argparse
import os
import re
from dataclasses import dataclass
from typing import NoReturn, Optional

from ..model.collections import DEFAULT_COLLECTION
from ..redact import redact
from ..tables import ID_NAMES, VECTOR_NAMES
from .column_types import TYPES

#: The flags that messages name.
ID_COLUMN, VECTOR_COLUMN, ID_PREFIX, FIRST_ID = "--id-column", "--vector-column", "--id-prefix", "--first-id"
COLUMN_TYPE, SKIP_COLUMN, BAD_ROWS = "--column-type", "--skip-column", "--bad-rows"
PARTITION, PARTITION_COLUMN = "--partition", "--partition-column"


@dataclass(frozen=True)
class Options:
    """The arguments of `import`."""

    files: list[str]
    url: Optional[str]
    access: Optional[str]
    collection: str
    id_column: Optional[str]
    vector_column: Optional[str]
    id_prefix: Optional[str]
    first_id: Optional[int]
    partition: Optional[str]
    partition_column: Optional[str]
    column_type: list[tuple[str, str]]
    skip_column: list[str]
    bad_rows: Optional[str]
    dry_run: bool

    @property
    def numbers_rows(self) -> bool:
        """Whether the user has asked for row numbers as the ids of a file without a column `id`."""
        return self.id_prefix is not None or self.first_id is not None

    @property
    def adds_partitions(self) -> bool:
        """Whether the import puts a partition before each id."""
        return self.partition is not None or self.partition_column is not None


class _Parser(argparse.ArgumentParser):
    def error(self, message: str) -> NoReturn:
        """Exits with a message that quotes no secret."""
        super().error(redact(message))


def parse_options() -> Options:
    """Parses `sys.argv`. Exits after bad usage, and after printing the help."""
    parser = _Parser(prog="python -m ruvector_cluster")
    summary = "Imports Parquet files. Columns other than the id and the vector become metadata."
    command = parser.add_subparsers(required=True, metavar="COMMAND").add_parser("import", help=summary, description=summary)
    add = command.add_argument
    add("files", metavar="PATH", nargs="+", help="a Parquet file, or a directory of them")
    url = add("--url", metavar="ADDRESS", help="HOST:PORT of any node, or several with commas")
    add("--collection", metavar="NAME", default=DEFAULT_COLLECTION, help="an existing collection (default: %(default)s)")
    add("--access", metavar="FILE", help="the access file of a secure cluster, which also has its addresses")
    add(ID_COLUMN, metavar="NAME", help=f"default: {', '.join(ID_NAMES)}, or else the row numbers")
    add(VECTOR_COLUMN, metavar="NAME", help=f"default: {', '.join(VECTOR_NAMES)}, or the only column with lists of floats")
    add(ID_PREFIX, metavar="TEXT", help="precedes every id")
    add(FIRST_ID, metavar="NUMBER", type=_row_number, help="for files without ids: the number of the first row (default: 0)")
    add_either = command.add_mutually_exclusive_group().add_argument
    add_either(PARTITION, metavar="NAME", help="puts this partition and the collection's separator before each id that lacks them")
    add_either(PARTITION_COLUMN, metavar="NAME", help="the same, with each row's partition from this column or key of `metadata`")
    types = f"one of {', '.join(TYPES)}; the name * means all other columns but `metadata`; may be repeated"
    add(COLUMN_TYPE, metavar="NAME=TYPE", type=_declaration, action="append", default=[], help=types)
    add(SKIP_COLUMN, metavar="NAME", action="append", default=[], help="leaves out a column; may be repeated")
    add(BAD_ROWS, metavar="FILE", help="lists bad rows in this file as JSON Lines, instead of stopping")
    add("--dry-run", action="store_true", help="checks all rows and prints the first points, without a cluster")
    options = Options(**vars(parser.parse_args()))
    # Later errors quote the path.
    if any(re.search(r"://.*@|@[^/]+:[0-9]+(/|$)", path) for path in options.files if not os.path.exists(path)):
        command.error("a path is a URL with a user name or a password: download the file, and give its path")
    if options.url is None and options.access is None and not options.dry_run:
        command.error(str(argparse.ArgumentError(url, "is required without an access file")))
    return options


def _row_number(text: str) -> int:
    if not text.isdecimal():
        raise argparse.ArgumentTypeError(f"{text!r} is not an integer of at least 0")
    return int(text)


def _declaration(text: str) -> tuple[str, str]:
    name, equals, kind = text.rpartition("=")
    kind = {"string": "text", "bool": "boolean"}.get(kind, kind)
    if not equals or kind not in TYPES:
        raise argparse.ArgumentTypeError(f"{text!r} is not NAME=TYPE with one of the types {', '.join(TYPES)}")
    return name, kind
