"""Sends requests to the control nodes, with retries. Any control node serves any request, so a failed attempt moves to the next node.

Every wait is bounded: an attempt by `timeout_s`, and a call with all its attempts by `deadline_s`. After each round over all control
nodes, the caller backs off exponentially with full jitter, and waits at least as long as `Retry-After` says. Every attempt of a write
carries the same Idempotency-Key, so the write takes effect once, even after a 504. A non-retryable error is raised immediately.
"""

from __future__ import annotations

import json
import math
import random
import secrets
import threading
import time
from dataclasses import dataclass, field, replace
from typing import Any, Callable, Mapping, Optional, TypeVar, Union

from . import cancellation
from .credentials import Credentials
from .decode import BadShape, decode
from .errors import BadAnswer, ClientClosed, ConfigError, NotControlNode, OtherCluster, OutcomeUnknown, Refused, Unavailable, Untrusted
from .exchange import Answer, ExchangeFailed, Pool, Request
from .forks import notice_fork, register
from .identity import Identity
from .judge import Elsewhere, judge
from .known import Known
from .model import Cluster
from .origin import Origin
from .paths import encoded
from .probe import probe_after_handshake, probe_after_refusal
from .revisions import Revisions, has_leader
from .scalars import as_printed, plain, to_json

T = TypeVar("T")

#: The initial and the maximum upper bound of the backoff between rounds, in seconds.
_FIRST_WAIT_S, _LONGEST_WAIT_S = 0.05, 2.0

#: How many times the attempt timeout may double for a large response.
_MAX_DOUBLINGS = 8

#: Maximum length of an Idempotency-Key, in bytes.
_MAX_KEY_BYTES = 256


@dataclass(frozen=True)
class Call:
    """One request, independent of the control node that serves it."""

    method: str
    #: Begins with `/v1/`. Its segments are already percent-encoded.
    path: str
    #: Parameters that are None are omitted.
    query: Mapping[str, Union[str, int, bool, None]] = field(default_factory=dict)
    body: Optional[Mapping[str, Any]] = None
    key: Optional[str] = None
    headers: Mapping[str, str] = field(default_factory=dict)
    #: Extra time for a long poll, added to the timeouts, in seconds.
    wait_s: float = 0.0
    #: Overrides the caller's deadline, in seconds.
    deadline_s: Optional[float] = None
    #: Whether the response may be large. If so, the timeout doubles with each further attempt at the same control node.
    is_long: bool = False
    #: Whether a success counts in `Revisions`. An update of the cached map doesn't, or lookups would fetch it too while it is decoded.
    notes_revision: bool = True
    #: Whether to start at another control node than the one that responded last.
    is_elsewhere: bool = False

    def request(self) -> Request:
        headers = {"Accept": "application/json", **self.headers}
        body = None
        if self.key is not None:
            headers["Idempotency-Key"] = self.key
        if self.body is not None:
            headers["Content-Type"] = "application/json"
            try:
                body = to_json("arguments", {name: as_printed(value) for name, value in self.body.items()})
            except ValueError as error:
                raise ConfigError(str(error)) from error
        return Request(self.method, self.target(), headers, body)

    def target(self) -> str:
        pairs = [f"{name}={encoded(name, _text(value))}" for name, value in self.query.items() if value is not None]
        return self.path + ("?" + "&".join(pairs) if pairs else "")


@dataclass(frozen=True)
class Success:
    """A 2xx response with a JSON body, or a 304 without a body."""

    status: int
    url: str
    data: Any
    #: The `ETag` header: the resource's revision, in quotes.
    etag: Optional[str]
    #: The id of the data node that responded. Empty for a control node.
    node: str = ""
    #: The id of the collection that responded. None for a control node.
    collection: Optional[int] = None
    #: False if a control node says that it has no current leader.
    has_leader: bool = True

    def read(self, kind: type[T]) -> T:
        """Decodes the body as `kind`. Raises BadAnswer."""
        try:
            return decode(kind, self.data)
        except BadShape as error:
            raise BadAnswer(self.url, str(error)) from error

    def read_part(self, name: str, kind: Any) -> Any:
        """Decodes one field of the body as `kind`, which may be a tuple type. Raises BadAnswer."""
        if not isinstance(self.data, dict) or name not in self.data:
            raise BadAnswer(self.url, f"field `{name}`: is missing")
        try:
            return decode(kind, self.data[name])
        except BadShape as error:
            raise BadAnswer(self.url, str(error.inside(name))) from error


class Backoff:
    """Exponential backoff with full jitter, so that clients that failed together don't retry together."""

    def __init__(self, chance: random.Random) -> None:
        self._rng = chance
        self._bound_s = _FIRST_WAIT_S

    def next_s(self) -> float:
        bound_s = self._bound_s
        self._bound_s = min(bound_s * 2, _LONGEST_WAIT_S)
        return self._rng.uniform(0, bound_s)


class Caller:
    """Sends calls to the control nodes. Thread-safe."""

    def __init__(
        self, seeds: tuple[Origin, ...], timeout_s: float, deadline_s: float, credentials: Callable[[], Optional[Credentials]]
    ) -> None:
        self.timeout_s = bound("timeout", timeout_s)
        self.deadline_s = bound("deadline", deadline_s)
        self.chance = random.Random()
        self.known = Known(seeds, self.chance)
        #: Returns the current credentials, or None if the cluster is not secured.
        self.credentials = credentials
        self.pool = Pool(credentials)
        self.identity = Identity()
        self.revisions = Revisions()
        #: Set when the client is closed. It interrupts every backoff.
        self.closing = threading.Event()
        register(self)

    def after_fork(self) -> None:
        """Gives a forked child its own connections and random seed."""
        self.closing = copy_of(self.closing)
        self.chance.seed()
        self.known.after_fork()
        self.pool.after_fork()
        self.revisions.after_fork()

    def call(self, call: Call) -> Success:
        """Sends `call`, retrying until a control node returns a final response.

        Raises Refused, Unavailable and ClientClosed. A write may also raise OutcomeUnknown.
        """
        deadline_s = self.deadline_s if call.deadline_s is None else call.deadline_s
        request = call.request()
        tries: dict[Origin, int] = {}

        def attempt(origin: Origin, until: float) -> Union[Success, Refused, Elsewhere]:
            tries[origin] = tries.get(origin, -1) + 1
            times = 2 ** min(tries[origin], _MAX_DOUBLINGS) if call.is_long else 1
            return self._attempt(origin, request, until, self.timeout_s * times + call.wait_s, notes_revision=call.notes_revision)

        return self.run(
            attempt,
            deadline_s + call.wait_s,
            to_leader=call.method != "GET",
            elsewhere=call.is_elsewhere,
            key=call.key,
        )

    def run(
        self,
        attempt: Callable[[Origin, float], Union[T, Refused, Elsewhere]],
        deadline_s: float,
        *,
        to_leader: bool = False,
        elsewhere: bool = False,
        key: Optional[str] = None,
    ) -> T:
        """Calls `attempt` with a control node and a deadline until an attempt gets a final response. Raises as `call` does."""
        notice_fork()
        begun = time.monotonic()
        until = begun + deadline_s
        backoff, attempts, may_be_done = Backoff(self.chance), dict[str, str](), False
        while True:
            wait_s, spoke, unusable = 0.0, None, Strangers(self.identity)
            targets = self.known.round_elsewhere() if elsewhere else self.known.round(to_leader)
            for origin in targets:
                if time.monotonic() >= until:
                    break
                met = attempt(origin, until)
                if isinstance(met, Refused):
                    raise met
                if not isinstance(met, Elsewhere):
                    # A client that looks for a better control node doesn't move to one without a leader.
                    if not (elsewhere and isinstance(met, Success) and not met.has_leader):
                        self.known.answered(origin)
                    self.refresh_members(origin, until)
                    return met
                cancellation.check()
                attempts[origin.url] = met.why
                unusable.note(origin, met)
                may_be_done |= met.may_be_done
                wait_s = max(wait_s, met.retry_after_s)
                spoke = spoke or (origin if met.spoke else None)
                self.known.failed(origin)
                targets.include(met.coordinators)
                leader = self.known.led_by(met.leader_url) if met.leader_url else None
                if leader is not None:
                    targets.redirect(leader)
            unusable.check()
            # These errors would claim that the write had no effect.
            if key is None or not may_be_done:
                unusable.check_trust()
                unusable.check_kind()
            if spoke is not None:
                # A control node that is reachable but can't serve the request may know members that can.
                self.refresh_members(spoke, until)
            wait_s += backoff.next_s()
            if time.monotonic() + wait_s >= until:
                waited_s = time.monotonic() - begun
                if key is not None and may_be_done:
                    raise OutcomeUnknown(waited_s, attempts, key)
                raise Unavailable(waited_s, attempts)
            self.pause(wait_s)

    def pause(self, seconds: float) -> None:
        """Waits between two rounds. Raises ClientClosed."""
        if cancellation.wait(self.closing.wait, seconds):
            raise ClientClosed("the client is closed")

    def judge_refusal(self, origin: Origin, answer: Answer, until: float) -> Union[Refused, Elsewhere]:
        """Classifies an error response as final or retryable."""
        data_node = probe_after_refusal(self.pool, origin, answer, until)
        if data_node is not None:
            return self._note_coordinators(origin, data_node)
        met = self.identity.judge_refusal(answer) or judge(answer)
        if isinstance(met, Refused):
            self.revisions.note_answer(answer.headers)
        return met

    def judge_failure(self, origin: Origin, error: ExchangeFailed, until: float) -> Union[Refused, Elsewhere]:
        """Classifies an attempt that got no response."""
        data_node = probe_after_handshake(self.credentials, origin, until) if error.is_other_kind else None
        if data_node is not None:
            return self._note_coordinators(origin, data_node)
        return Elsewhere(str(error), may_be_done=error.sent, is_untrusted=error.is_untrusted)

    def _note_coordinators(self, origin: Origin, met: Union[Refused, Elsewhere]) -> Union[Refused, Elsewhere]:
        if isinstance(met, Elsewhere) and met.coordinators:
            self.known.refer(origin, met.coordinators)
        return met

    def _attempt(
        self, origin: Origin, request: Request, until: float, within_s: float, *, notes_revision: bool = True
    ) -> Union[Success, Refused, Elsewhere]:
        until = min(until, time.monotonic() + within_s)
        was_resent = False

        def on_resend() -> dict[str, str]:
            nonlocal was_resent
            was_resent = True
            return {}

        try:
            answer = self.pool.exchange(origin, self.identity.addressed(request), until, on_resend)
        except ExchangeFailed as error:
            return self.judge_failure(origin, error, until)
        if not (200 <= answer.status < 300 or answer.status == 304):
            met = self.judge_refusal(origin, answer, until)
            return replace(met, may_be_done=True) if was_resent and isinstance(met, Elsewhere) else met
        try:
            success = success_of(origin, answer)
        except ValueError:
            # The server at this address might not be a control node.
            return Elsewhere(f"{answer.status} with a body that is not JSON", may_be_done=True)
        foreign = self.identity.judge(answer.headers, success.data)
        if foreign is None and notes_revision:
            self.revisions.note_answer(answer.headers)
        return foreign or success

    def refresh_members(self, origin: Origin, until: float) -> None:
        """Refreshes the members and the leader from `origin`, unless that was done recently. Ignores failures."""
        if not self.known.begin_looking():
            return
        request = Call("GET", "/v1/cluster", {"consistency": "stale"}).request()
        try:
            met = self._attempt(origin, request, until, self.timeout_s)
            if not isinstance(met, Success):
                return
            cluster = met.read(Cluster)
        except (BadAnswer, ClientClosed):
            return
        leader_url = cluster.leader.url if cluster.leader else None
        self.known.learn([member.client_url for member in cluster.members], leader_url)

    def close(self) -> None:
        self.closing.set()
        self.pool.close()


def success_of(origin: Origin, answer: Answer) -> Success:
    """Raises ValueError if the body is not JSON."""
    data = json.loads(answer.body) if answer.status != 304 else None
    return Success(answer.status, origin.url, data, answer.headers.get("etag"), has_leader=has_leader(answer.headers))


class Strangers:
    """Tracks the unusable nodes in one round: data nodes, nodes of other clusters, and nodes that fail TLS verification."""

    def __init__(self, identity: Identity) -> None:
        self._identity = identity
        self._foreign: Optional[tuple[Origin, str]] = None
        self._all_foreign = True
        self._begun = time.monotonic()
        self._attempts: dict[str, Elsewhere] = {}

    def note(self, origin: Origin, met: Elsewhere) -> None:
        """Records the result of an attempt. A data node that has named its coordinators doesn't count, since they take its place."""
        if met.coordinators:
            return
        self._attempts[origin.url] = met
        if met.other_cluster is None:
            self._all_foreign = False
        else:
            self._foreign = (origin, met.other_cluster)

    def check(self) -> None:
        """Raises OtherCluster if every node in the round belongs to another cluster."""
        if self._foreign is not None and self._all_foreign:
            origin, other = self._foreign
            raise OtherCluster(origin.url, self._identity.cluster_id, other)

    def check_kind(self) -> None:
        """Raises NotControlNode if every node in the round is a data node."""
        if self._attempts and all(met.is_data_node for met in self._attempts.values()):
            raise NotControlNode(self._attempts)

    def check_trust(self) -> None:
        """Raises Untrusted if every node in the round failed TLS verification."""
        if self._attempts and all(met.is_untrusted for met in self._attempts.values()):
            raise Untrusted(time.monotonic() - self._begun, {url: met.why for url, met in self._attempts.items()})


def copy_of(event: threading.Event) -> threading.Event:
    """Copies an event for a forked child, since a thread of the parent may have held the original's lock."""
    copy = threading.Event()
    if event.is_set():
        copy.set()
    return copy


def _text(value: Union[str, int, bool, None]) -> str:
    value = plain(value)
    return str(value).lower() if isinstance(value, bool) else str(value)


def bound(name: str, seconds: float) -> float:
    """Validates a timeout in seconds. Raises ConfigError."""
    seconds = plain(seconds)
    is_number = isinstance(seconds, (int, float)) and not isinstance(seconds, bool)
    if not is_number or not math.isfinite(seconds) or seconds <= 0:
        raise ConfigError(f"{name} is {seconds!r}: give a positive number of seconds")
    return float(seconds)


def checked_key(key: Optional[str]) -> str:
    """Validates an Idempotency-Key, or generates one of 128 random bits if `key` is None. Raises ConfigError."""
    if key is None:
        return secrets.token_hex(16)
    if not 0 < len(key) <= _MAX_KEY_BYTES or not all("!" <= char <= "~" for char in key):
        raise ConfigError(f"idempotency_key is {key!r}: give 1 to {_MAX_KEY_BYTES} visible ASCII characters")
    return key
