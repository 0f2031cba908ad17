"""Detects a data node at an address that was tried as a control node's, and asks it for its control nodes.

A probe follows only a failed attempt, so an address of a control node costs no request. Without TLS, the sign of a data node is a 404
that lacks a cluster id. With TLS, it is the name in the certificate, and the probe verifies a data node's name before it sends the token.

The probes return None if the node is not a data node.
"""

from __future__ import annotations

import ipaddress
import json
from contextlib import closing
from dataclasses import replace
from typing import Any, Callable, Optional, Union

from .credentials import Credentials
from .errors import Refused
from .exchange import Answer, ExchangeFailed, Pool, Request
from .identity import HEADER
from .judge import Elsewhere, code_of, judge
from .origin import Origin, parse_origin

_COORDINATORS = Request("GET", "/v1/coordinators", {})

_DATA_NODE = "it is a data node, not a control node"


def probe_after_refusal(pool: Pool, origin: Origin, refusal: Answer, until: float) -> Union[Refused, Elsewhere, None]:
    """Probes the node that sent `refusal`. Sends nothing if that has a cluster id, as a control node's responses do."""
    if HEADER.lower() in refusal.headers or refusal.headers.get("content-type") != "application/problem+json":
        return None
    if refusal.status != 404:
        return Elsewhere(_DATA_NODE, is_data_node=True) if code_of(refusal) == "misdirected" else None
    try:
        answer = pool.exchange(origin, _COORDINATORS, until)
    except ExchangeFailed as error:
        return Elsewhere(str(error))
    return None if answer.status == 404 else _outcome(origin, answer)


def probe_after_handshake(
    credentials: Callable[[], Optional[Credentials]], origin: Origin, until: float
) -> Union[Refused, Elsewhere, None]:
    """Probes a node whose certificate does not name a control node."""
    try:
        with closing(Pool(credentials, "data")) as pool:
            answer = pool.exchange(origin, _COORDINATORS, until)
    except ExchangeFailed as error:
        return None if error.is_untrusted else Elsewhere(str(error))
    if answer.status != 404:
        return _outcome(origin, answer)
    why = f"{origin.netloc} is a data node, not a control node, and does not name the control nodes"
    return Elsewhere(f"{why}: give the address of a control node", is_untrusted=True, is_data_node=True)


def _outcome(origin: Origin, answer: Answer) -> Union[Refused, Elsewhere]:
    if answer.status != 200:
        met = judge(answer)
        # The request that led to the probe has had no effect.
        return met if isinstance(met, Refused) else Elsewhere(met.why, met.retry_after_s)
    coordinators = coordinators_of(origin, _list_in(answer, "coordinators") or [])
    if not coordinators:
        return Elsewhere(f"{_DATA_NODE}, and names no valid address of one")
    return Elsewhere(f"it is a data node, and names {', '.join(one.netloc for one in coordinators)}", coordinators=coordinators)


def coordinators_of(data_node: Origin, addrs: list[Any]) -> tuple[Origin, ...]:
    """Parses the addresses that a data node has named.

    A loopback or wildcard address means that node's host, which may not be the client's.
    """
    origins = [origin for addr in addrs if isinstance(addr, str) and (origin := parse_origin(addr, data_node.scheme))]
    if not _is_own_host(data_node.host):
        origins = [replace(origin, host=data_node.host) if _is_own_host(origin.host) else origin for origin in origins]
    return tuple(dict.fromkeys(origins))


def _is_own_host(host: str) -> bool:
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return host == "localhost"
    return address.is_loopback or address.is_unspecified


def _list_in(answer: Answer, field: str) -> Optional[list[Any]]:
    try:
        body = json.loads(answer.body)
    except ValueError:
        return None
    found = body.get(field) if isinstance(body, dict) else None
    return found if isinstance(found, list) else None
