"""Detects a data node at an address that was configured as a control node's.

A data node's 404 looks like that for a missing resource, so the client probes `GET /v1/stats`, which only data nodes serve. With TLS,
the certificate identifies the kind of node before any request.
"""

from __future__ import annotations

import json

from .exchange import Answer, ExchangeFailed, Pool, Request
from .identity import HEADER
from .judge import code_of
from .origin import Origin


def is_data_node(pool: Pool, origin: Origin, refusal: Answer, until: float) -> bool:
    """Returns whether a data node sent `refusal`. Sends no probe if it has a cluster id, as a control node's responses do."""
    if HEADER.lower() in refusal.headers or refusal.headers.get("content-type") != "application/problem+json":
        return False
    if refusal.status != 404:
        return code_of(refusal) == "misdirected"
    try:
        stats = json.loads(pool.exchange(origin, Request("GET", "/v1/stats", {}), until).body)
    except (ExchangeFailed, ValueError):
        return False
    return isinstance(stats, dict) and isinstance(stats.get("shards"), list)
