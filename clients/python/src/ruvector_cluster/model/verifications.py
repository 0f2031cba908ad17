"""Verifications of stored data, and the damage that they find."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime
from typing import Optional

from ..decode import Extra, extra_field


@dataclass(frozen=True)
class DamagedCopy:
    """A copy with rows or files that are not repaired. Each list has up to 8 ids."""

    node: str
    shard: int
    #: Rows that wait for a good copy.
    damaged_rows: int
    #: Rows that no copy has. Restore them from a backup with `restore --missing`, write them again, or delete them.
    lost_rows: int
    #: Intact rows that differ between copies. Write them again.
    differing_rows: int
    #: The latest finding, with the file's path.
    detail: str
    extra: Extra = extra_field()
    damaged_ids: tuple[str, ...] = ()
    lost_ids: tuple[str, ...] = ()
    differing_ids: tuple[str, ...] = ()
    #: The directory in which the node has kept damaged files.
    kept: Optional[str] = None


@dataclass(frozen=True)
class Verification:
    """`GET /v1/verifications/{id}`. `status`: running, damaged, incomplete, repaired or intact."""

    id: int
    #: None for all shards.
    shard: Optional[int]
    status: str
    created_at: datetime
    copies: int
    verified_copies: int
    #: Up to 8 data nodes that are still reading.
    waiting_for: tuple[str, ...]
    #: Up to 8 data nodes that are down, can't verify, or could not read or compare a copy.
    unverified_nodes: tuple[str, ...]
    #: This and the next three fields count what happened while it ran.
    found_rows: int
    repaired_rows: int
    found_files: int
    repaired_files: int
    #: This and the next two fields count the rows that were not repaired at its end.
    damaged_rows: int
    lost_rows: int
    differing_rows: int
    #: Up to 100 copies that have such rows, or damaged files, now. Not replicated.
    damage: tuple[DamagedCopy, ...]
    extra: Extra = extra_field()

    @property
    def damaged_files(self) -> int:
        """The damaged files that are not replaced now. Not replicated."""
        return int(self.extra.get("damaged_files", 0))

    @property
    def compact(self) -> bool:
        """Whether it compacts the copies. A copy then counts as verified only once it is compacted."""
        return bool(self.extra.get("compact", False))

    @property
    def is_ended(self) -> bool:
        """Whether `status` is final."""
        return self.status != "running"
