"""Everything that this package raises on purpose: one tree under `ClusterError`."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Iterable, Mapping, Optional


@dataclass(frozen=True)
class BatchProgress:
    """How far `put_many` or `delete_many` came before its error. Positions count the items of the input from 0."""

    #: How many items were written or deleted.
    done: int
    #: All items before this position are done, and some later ones may be. Repeating the call from here is safe.
    resume_at: int
    #: The ids that were read and had no effect. Items that were not read yet had none either.
    not_done: tuple[str, ...] = field(repr=False)
    #: The ids whose request may have taken effect, wholly or in part.
    unknown: tuple[str, ...] = field(repr=False)
    #: The position and the id of the item that was refused, if the error is about one.
    bad_index: Optional[int]
    bad_id: Optional[str]
    #: For people; the error's text ends with it.
    summary: str = field(repr=False)


class ClusterError(Exception):
    """The base of all of them."""

    #: Set if `put_many` or `delete_many` raised it.
    batch: Optional[BatchProgress] = None

    def __str__(self) -> str:
        return self._describe() if self.batch is None else f"{self._describe()}; {self.batch.summary}"

    def _describe(self) -> str:
        return super().__str__()


class ConfigError(ClusterError, ValueError):
    """An argument that can't work, such as a bad seed: the text names it and says what to give instead.

    Nothing was sent, except for the items that `batch` counts.
    """


class NotControlNode(ConfigError):
    """Every address that was given as a control node's is a data node's. Nothing was done there."""

    def __init__(self, urls: Iterable[str]) -> None:
        self.urls = tuple(urls)
        are = "is a data node, not a control node" if len(self.urls) == 1 else "are data nodes, not control nodes"
        super().__init__(
            f"{', '.join(self.urls)} {are}: give the address of a control node (port 7000 by default), "
            "as in the data node's --coordinators"
        )


class ClientClosed(ClusterError):
    """The client was closed before or during the call. A write that was under way may have taken effect."""


class Refused(ClusterError):
    """A node understood the request and refuses it, as it would again: an RFC 9457 problem.

    Programs branch on the class or on `code`, people read `detail`. Where `retryable`, the same request may succeed later.
    """

    def __init__(
        self,
        status: int,
        code: str,
        detail: str,
        *,
        title: str = "",
        retryable: bool = False,
        request_id: str = "",
        leader_url: Optional[str] = None,
    ) -> None:
        super().__init__(f"{status} {code}: {detail}")
        #: The HTTP status.
        self.status = status
        #: Stable; `unknown` where the answer was no problem document.
        self.code = code
        self.detail = detail
        self.title = title
        self.retryable = retryable
        #: Under which the request stands in the control node's log.
        self.request_id = request_id
        self.leader_url = leader_url


class Malformed(Refused):
    """400: a wrong type, an unknown field or parameter, an id outside the alphabet; named in `detail`."""


class Unauthenticated(Refused):
    """401: the token is missing, unknown, revoked or expired."""


class Forbidden(Refused):
    """403: the token's role does not allow the request."""


class NotFound(Refused):
    """404: no such node, shard, migration or control node."""


class Conflict(Refused):
    """409: what is there now is in the way. `code` says more precisely: `already_migrating`, `stale_epoch`, `too_late`,
    `holds_shards`, `last_copy`, `quorum_lost`, `conflict` and others."""


class Compacted(Refused):
    """410: what was asked for is no longer kept. Of a watch: read the map anew."""


class PreconditionFailed(Refused):
    """412: the row is at another revision than `if_revision`."""


class TooLarge(Refused):
    """413: the body is over the limit."""


class Invalid(Refused):
    """422: well formed, not possible; `detail` says why."""


#: By HTTP status; all others are plain `Refused`.
REFUSALS: Mapping[int, type[Refused]] = {
    400: Malformed,
    401: Unauthenticated,
    403: Forbidden,
    404: NotFound,
    409: Conflict,
    410: Compacted,
    412: PreconditionFailed,
    413: TooLarge,
    422: Invalid,
}


class Unavailable(ClusterError):
    """No control node gave an answer within the deadline. If it was a write, it certainly did not take effect."""

    def __init__(self, waited_s: float, attempts: Mapping[str, str]) -> None:
        super().__init__(f"no control node answered within {waited_s:.1f} s; last attempts: {_told(attempts)}")
        #: How long was tried, in seconds.
        self.waited_s = waited_s
        #: Of each control node by its URL: what the last attempt met.
        self.attempts = dict(attempts)


class Untrusted(Unavailable):
    """Every control node fails TLS verification, so the deadline was not waited for. `attempts` has each rule and remedy."""

    def _describe(self) -> str:
        return f"no control node passes verification: {'; '.join(self.attempts.values())}"


class OutcomeUnknown(ClusterError):
    """A write got no answer within the deadline, and may have taken effect, or still may.

    To find out, make the same call with `idempotency_key` set to this one's: it takes effect once, however often it is sent.
    """

    def __init__(self, waited_s: float, attempts: Mapping[str, str], idempotency_key: str) -> None:
        super().__init__(
            f"no answer within {waited_s:.1f} s, and it may have taken effect: repeat it with "
            f"idempotency_key={idempotency_key!r}; last attempts: {_told(attempts)}"
        )
        self.waited_s = waited_s
        self.attempts = dict(attempts)
        self.idempotency_key = idempotency_key


class DataUnavailable(Unavailable):
    """No data node served the request within the deadline. `attempts` has each node by its id and address."""

    def _describe(self) -> str:
        why = f"last attempts: {_told(self.attempts)}" if self.attempts else "the map has none that is alive, or came too late"
        return f"no data node served the request within {self.waited_s:.1f} s; {why}"


class DataUntrusted(DataUnavailable, Untrusted):
    """Every data node that was tried fails TLS verification."""

    def _describe(self) -> str:
        return f"no data node passes verification: {'; '.join(self.attempts.values())}"


class DataOutcomeUnknown(OutcomeUnknown):
    """A write of vectors may have taken effect, wholly or in part. Repeat the call; it needs no `idempotency_key`."""

    def __init__(self, waited_s: float, attempts: Mapping[str, str]) -> None:
        super().__init__(waited_s, attempts, "")
        self.args = (
            f"no data node acknowledged the write within {waited_s:.1f} s, and it may have taken effect, wholly or in part: "
            f"repeat it; last attempts: {_told(attempts)}",
        )


class BadAnswer(ClusterError):
    """A control node's answer is not what the API says: a field is missing or of another type, or another cluster answered."""

    def __init__(self, url: str, why: str) -> None:
        super().__init__(f"{url} sent an answer that is not understood: {why}")
        self.url = url
        self.why = why


class OtherCluster(BadAnswer):
    """Every address leads to control nodes of another cluster than the one that this client met first. Nothing was done there.

    A cluster that was restored from a backup of that one is followed instead.
    """

    def __init__(self, url: str, own: Optional[str], other: str) -> None:
        why = f"it belongs to cluster {other}, and this client to {own}; if that is wanted, make a new Client"
        super().__init__(url, why)
        #: The cluster that this client belongs to.
        self.own = own
        #: The one that answered.
        self.other = other


class UnknownHash(ClusterError):
    """The map names a hash function that this version does not have: nothing may be routed. Take a newer version."""


def _told(attempts: Mapping[str, str]) -> str:
    return "; ".join(f"{url}: {why}" for url, why in attempts.items()) or "none was made"
