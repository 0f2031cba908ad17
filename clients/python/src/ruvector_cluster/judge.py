"""Classifies the result of one attempt as final or retryable. Pure, except that a date in `Retry-After` may need the clock."""

from __future__ import annotations

import http.client
import json
import time
from dataclasses import dataclass
from email.utils import parsedate_to_datetime
from typing import Any, Mapping, Optional, Union

from .errors import REFUSALS, REFUSALS_BY_CODE, Refused
from .exchange import Answer
from .origin import Origin
from .refusal import read_refusal

#: The longest wait that a `Retry-After` can cause, in seconds, so that one bad response can't stall the client.
MAX_RETRY_AFTER_S = 5.0

#: Retryable statuses: another control node may succeed, or the same one later.
_RETRYABLE_STATUSES = frozenset({408, 421, 425, 429, *range(500, 600)})

#: Error codes which guarantee that the request had no effect.
_NO_EFFECT_CODES = frozenset(
    {"not_leader", "other_cluster", "overloaded", "no_leader", "disk_full", "unready", "founding", "too_slow", "misdirected"}
)


@dataclass(frozen=True)
class Elsewhere:
    """A retryable failure of one attempt."""

    why: str
    retry_after_s: float = 0.0
    leader_url: Optional[str] = None
    #: Whether the node responded. If so, it may know members that can serve the request.
    spoke: bool = False
    #: The request may have taken effect.
    may_be_done: bool = False
    #: The id of the cluster that responded, if it is not the client's.
    other_cluster: Optional[str] = None
    #: Whether the node failed TLS verification.
    is_untrusted: bool = False
    #: Whether a data node responded instead of a control node.
    is_data_node: bool = False
    #: The control nodes that this data node has named.
    coordinators: tuple[Origin, ...] = ()
    #: Whether the request will have no further effect, although it may have had one.
    has_ended: bool = False


def judge(answer: Answer) -> Union[Refused, Elsewhere]:
    """Classifies an error response as final or retryable."""
    problem = problem_of(answer)
    if answer.status not in _RETRYABLE_STATUSES:
        return problem
    return Elsewhere(
        why=str(problem),
        retry_after_s=min(retry_after_s(answer.headers) or 0.0, MAX_RETRY_AFTER_S),
        leader_url=problem.leader_url,
        spoke=True,
        may_be_done=problem.code not in _NO_EFFECT_CODES,
        has_ended=problem.code == "unavailable",
    )


def code_of(answer: Answer) -> str:
    """Returns the stable code of an error response."""
    return problem_of(answer).code


def problem_of(answer: Answer) -> Refused:
    """Converts an error response to an exception."""
    try:
        document: Any = json.loads(answer.body)
    except ValueError:
        document = None
    if not isinstance(document, dict) or not isinstance(document.get("code"), str):
        # For example, a proxy's error page.
        detail = answer.body[:300].decode("utf-8", "replace")
        document = {"code": "unknown", "detail": detail, "title": http.client.responses.get(answer.status, "")}
    kind = REFUSALS_BY_CODE.get(document["code"]) or REFUSALS.get(answer.status, Refused)
    leader_url = document.get("leader_url")
    error = kind(
        answer.status,
        document["code"],
        str(document.get("detail", "")),
        title=str(document.get("title", "")),
        retryable=document.get("retryable") is True,
        request_id=str(document.get("request_id", "")),
        leader_url=leader_url if isinstance(leader_url, str) else None,
    )
    error._members = document
    error._refusal = read_refusal(document) or error._refusal
    return error


def retry_after_s(headers: Mapping[str, str]) -> Optional[float]:
    """Returns `Retry-After` in seconds. The header is a number or a date (RFC 9110, section 10.2.3).

    A date is taken relative to the response's `Date`, so that clock skew doesn't matter.
    """
    value = headers.get("retry-after", "").strip()
    if value.isascii() and value.isdigit():
        return float(value[:9])
    until = _date_s(value)
    if until is None:
        return None
    now = _date_s(headers.get("date", ""))
    return max(0.0, until - (time.time() if now is None else now))


def _date_s(text: str) -> Optional[float]:
    try:
        return parsedate_to_datetime(text).timestamp()
    except (TypeError, ValueError, IndexError, OverflowError):
        return None
