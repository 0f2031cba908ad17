"""Sends requests to `vector-node`: first to the key's primary, and if that fails to other nodes, which forward them.

A stale read goes to a random in-sync copy instead. A node that has recently failed to respond is tried last. Once the client has a
map, a request waits at most 50 ms for a control node.

Requests carry no epoch. A node that has lost the shard then forwards the request instead of rejecting it, so a stale map costs one hop
and no retry. A response with a newer epoch, and any failure, makes the router reload the map. Requests do carry the node id and the
cluster id, since another node may have taken over the address.

`GET /v1/info` serves as a probe. It shows whether a node accepts base64, and that a node responds before it gets a slow request.

Caveat: data nodes store no idempotency keys. An attempt that timed out may still take effect after the one that succeeded.
"""

from __future__ import annotations

import time
from dataclasses import dataclass, replace
from typing import Callable, Optional, Union

from . import cancellation
from .caller import Backoff, Caller, Success, success_of
from .errors import DataOutcomeUnknown, DataUnavailable, DataUntrusted, Refused, Unsupported
from .exchange import Answer, ExchangeFailed, Pool, Request
from .forks import register
from .judge import Elsewhere, judge, problem_of
from .model import NodeAddr, Route
from .node_versions import NodeVersions
from .origin import Origin, parse_origin
from .revisions import number_in
from .router import Router
from .unresponsive import Unresponsive

#: Nodes to try before checking the map again. It matches the usual replication factor.
_NODES_PER_ROUND = 3

#: The timeout of a stale point read or an urgent probe while another node has not been tried, in seconds. Neither involves a second
#: node, so the response normally comes at once.
_SHORT_S = 0.5

_EPOCH = "x-shard-epoch"


@dataclass(frozen=True)
class DataCall:
    """One request that is safe to retry."""

    method: str
    path: str
    #: The request goes to this key's primary, or to any node if None.
    key: Optional[str]
    body: Optional[bytes] = None
    is_write: bool = False
    #: Whether any in-sync copy may serve the request.
    is_stale: bool = False
    #: The id of the only node that may serve the request.
    node: Optional[str] = None
    #: Set if `body` has base64 vectors. Returns the body for a node without the search API.
    fallback_body: Optional[Callable[[], bytes]] = None
    #: Whether a node without the search API can't serve the request.
    needs_search_api: bool = False
    #: Whether a healthy node may need longer than the client's timeout. Each attempt then starts with a probe, and its request may
    #: take half of the client's deadline.
    is_slow: bool = False
    #: Whether the probe of a slow request gets a short timeout.
    is_urgent: bool = False
    #: Replaces the client's deadline for a slow request, in seconds. One attempt may take all of it. Retries end once the client's
    #: deadline has passed since the first failure.
    deadline_s: Optional[float] = None


_PROBE = DataCall("GET", "/v1/info", None)


class DataCaller:
    """Sends calls to the data nodes. Thread-safe."""

    def __init__(self, caller: Caller, router: Router) -> None:
        self._caller = caller
        self._router = router
        self._pool = Pool(caller.credentials, "data")
        self._unresponsive = Unresponsive()
        self._versions = NodeVersions()
        register(self)

    def after_fork(self) -> None:
        self._pool.after_fork()

    def call(self, call: DataCall, on_unknown: Callable[[], None] = lambda: None) -> Success:
        """Sends `call`, retrying until a data node returns a final response. A missing vector is a Success with status 404.

        `on_unknown` is called after each failed attempt that may have taken effect.

        Raises Refused, DataUnavailable, DataUntrusted, DataOutcomeUnknown, and the errors of `Router.routes`. The error of a
        background reload is raised only after a round of attempts has failed, and only if the call can't have taken effect.
        """
        begun, within_s = time.monotonic(), self._caller.timeout_s
        until = retry_until = begun + (call.deadline_s or self._caller.deadline_s)
        backoff, attempts, may_be_done = Backoff(self._caller.chance), dict[str, str](), False
        self._router.wait_for_reload()
        while True:
            tried, failures, is_first_round = list[NodeAddr](), list[Elsewhere](), not attempts
            while len(tried) < _NODES_PER_ROUND:
                # Route each attempt, since a failover may have changed the map during the previous one.
                routes = self._router.cached_routes([] if call.key is None else [call.key])
                route = routes[0] if routes else None
                node = self._next_node(call, route, tried)
                if node is None or time.monotonic() >= until:
                    break
                tried.append(node)
                is_short = is_first_round and any(other not in tried for other in self._quick_nodes(call, route))
                timeout_s = min(within_s, _SHORT_S) if is_short else within_s
                attempt_until = min(until, time.monotonic() + timeout_s)
                result = self._attempt(node, call, route, timeout_s, until)
                cancellation.check()
                if isinstance(result, Refused):
                    raise result
                if isinstance(result, Success):
                    return replace(result, node=node.id)
                self._router.doubt()
                failures.append(result)
                attempts[f"{node.id} at {node.addr}"] = result.why
                if call.is_write and result.may_be_done:
                    may_be_done = True
                    on_unknown()
                if time.monotonic() >= attempt_until and not is_short:
                    # The request may be large, or wait for a failover.
                    within_s *= 2
            if not failures:
                self._router.doubt()
            elif not may_be_done and all(result.is_untrusted for result in failures):
                raise DataUntrusted(time.monotonic() - begun, attempts)
            for failure in failures:
                if failure.is_too_old:
                    raise Unsupported(501, "unsupported", failure.why, title="unsupported")
            if not may_be_done:
                self._router.raise_reload_error()
            wait_s = max((result.retry_after_s for result in failures), default=0.0) + backoff.next_s()
            retry_until = min(retry_until, time.monotonic() + self._caller.deadline_s)
            if time.monotonic() + wait_s >= retry_until:
                raise (DataOutcomeUnknown if may_be_done else DataUnavailable)(time.monotonic() - begun, attempts)
            self._caller.pause(wait_s)

    def _quick_nodes(self, call: DataCall, route: Optional[Route]) -> list[NodeAddr]:
        """The nodes that should respond at once, so that trying the next one is better than waiting."""
        if call.is_urgent:
            return self._router.held.alive_nodes()
        return self._router.held.in_sync(route.shard) if call.is_stale and route is not None else []

    def _next_node(self, call: DataCall, route: Optional[Route], tried: list[NodeAddr]) -> Optional[NodeAddr]:
        """Chooses a node that has not been tried: preferably one that responds, and among those one that serves the call itself."""
        held, serving = self._router.held, list[NodeAddr]()
        if call.node is not None:
            named = held.node(call.node)
            return None if named in tried else named
        if route is not None and call.is_stale:
            serving = held.in_sync(route.shard)
        elif route is not None and route.primary is not None:
            serving = [route.primary]
        serving = [node for node in serving if node not in tried]
        nodes = [node for node in serving if node not in self._unresponsive]
        if not nodes:
            others = [node for node in held.alive_nodes() if node not in tried]
            nodes = [node for node in others if node not in self._unresponsive] or serving or others
        return self._caller.chance.choice(nodes) if nodes else None

    def _attempt(
        self, node: NodeAddr, call: DataCall, route: Optional[Route], timeout_s: float, until: float
    ) -> Union[Success, Refused, Elsewhere]:
        origin = parse_origin(node.addr, "http" if self._caller.credentials() is None else "https")
        if origin is None:
            return Elsewhere("its address is not HOST:PORT")
        if call.is_slow or (call.fallback_body is not None and self._versions.has_search_api(node) is None):
            probed = self._exchange(node, origin, _PROBE, timeout_s, until)
            if isinstance(probed, Elsewhere):
                return replace(probed, may_be_done=False)
            self._versions.note_info_status(node, probed.status)
            if call.needs_search_api and probed.status == 404:
                return _too_old(node)
        if call.is_slow:
            timeout_s = call.deadline_s or max(timeout_s, self._caller.timeout_s, self._caller.deadline_s / 2)
        response = self._exchange_either_body(node, origin, call, timeout_s, until)
        if isinstance(response, Elsewhere):
            return response
        if route is not None and number_in(response.headers, _EPOCH) > route.epoch:
            self._router.doubt()
        if call.needs_search_api and response.status == 404:
            return _too_old(node)
        return _outcome(origin, response)

    def _exchange_either_body(
        self, node: NodeAddr, origin: Origin, call: DataCall, timeout_s: float, until: float
    ) -> Union[Answer, Elsewhere]:
        if call.fallback_body is None:
            return self._exchange(node, origin, call, timeout_s, until)
        if self._versions.has_search_api(node):
            response = self._exchange(node, origin, call, timeout_s, until)
            if isinstance(response, Elsewhere) or response.status != 400:
                return response
            # The node may have been downgraded. It has rejected the whole request.
            self._versions.forget(node)
        return self._exchange(node, origin, replace(call, body=call.fallback_body()), timeout_s, until)

    def _exchange(self, node: NodeAddr, origin: Origin, call: DataCall, timeout_s: float, until: float) -> Union[Answer, Elsewhere]:
        request = Request(call.method, call.path, {"Content-Type": "application/json", "X-Node-Id": node.id}, call.body)
        try:
            response = self._pool.exchange(origin, self._caller.identity.addressed(request), min(until, time.monotonic() + timeout_s))
        except ExchangeFailed as error:
            # A cancelled call says nothing about the node.
            cancellation.check()
            self._unresponsive.note_failure(node)
            return Elsewhere(str(error), may_be_done=error.sent, is_untrusted=error.is_untrusted)
        self._unresponsive.note_response(node)
        return response

    def close(self) -> None:
        self._pool.close()


def _outcome(origin: Origin, response: Answer) -> Union[Success, Refused, Elsewhere]:
    # A 404 without an epoch means an unknown path: the node has a different API.
    if response.status == 204 or (response.status == 404 and _EPOCH in response.headers):
        return Success(response.status, origin.url, None, None)
    if response.status != 200:
        problem = problem_of(response)
        return problem if problem.code == "damaged" or isinstance(problem, Unsupported) else judge(response)
    try:
        return success_of(origin, response)
    except ValueError:
        return Elsewhere("200 with a body that is not JSON", may_be_done=True)


def _too_old(node: NodeAddr) -> Elsewhere:
    why = f"data node {node.id} at {node.addr} is too old for this call, and supports only plain searches and access by id"
    return Elsewhere(f"{why}: upgrade vector-node on all data nodes", is_too_old=True)
