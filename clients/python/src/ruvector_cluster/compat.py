"""Reads the error sentences of data nodes up to 0.1.16, which send no `Refusal`. Those sentences can't change any more."""

from __future__ import annotations

import re
from typing import Optional

from .refusal import Refusal

#: Matches `points[7] (id "a"): ` and "field `points[7].vector` (id "a"): ". The id is optional.
_ITEM = re.compile(
    r"(?:[^`\[]*`)?(?P<field>\w+)\[(?P<index>\d+)\](?:\.(?P<path>[^`]*))?`?"
    r'(?: \((?:id|key) "(?:[^"\\]|\\.)*"(?:\.\.\.)?\))?: '
)


def refusal_of_sentence(detail: str) -> Refusal:
    cause = re.sub(r"; nothing was \w+$", "", detail)
    item = _ITEM.match(cause)
    if item is None or item["field"] not in ("points", "rows", "ids", "keys", "searches"):
        return Refusal(cause)
    place = f"field `{item['path']}`: " if item["path"] else ""
    return Refusal(place + cause[item.end() :], item["field"], int(item["index"]))


def refusal_of_length(detail: str, lengths: list[Optional[int]]) -> Optional[Refusal]:
    """Finds the point that a node of 0.1.0 has refused without naming it. `lengths` are those of the request's vectors."""
    numbers = re.fullmatch(r"a vector has (\d+) components, not (\d+)", detail)
    if numbers is None or int(numbers[2]) not in lengths:
        return None
    return Refusal(f"the vector must have {numbers[1]} components, but has {numbers[2]}", "points", lengths.index(int(numbers[2])))
