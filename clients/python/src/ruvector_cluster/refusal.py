"""What a data node's error response says about the refused request, apart from its sentence."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Mapping, Optional


@dataclass(frozen=True)
class Refusal:
    """It concerns one request, which may be only a part of a call."""

    #: The error's `detail`, without the item's name and the clause "nothing was written".
    cause: str
    #: The list in the request whose items caused the refusal, and the position in it if a single item did.
    field: Optional[str] = None
    index: Optional[int] = None

    def index_in(self, field: str, length: int) -> Optional[int]:
        """Returns the position of the refused item, if that is one of the `length` items in `field`."""
        return self.index if self.field == field and self.index in range(length) else None


def read_refusal(problem: Mapping[str, Any]) -> Optional[Refusal]:
    """Returns None if the problem lacks these members."""
    cause = problem.get("cause")
    index = problem.get("refused_index")
    if not isinstance(cause, str):
        return None
    return Refusal(cause, problem.get("refused_field"), index if isinstance(index, int) else None)
