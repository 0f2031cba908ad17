"""Runs an index written in Python as the program of `ruvector-sidecar`, which stores, replicates and moves its rows.

    from ruvector_cluster.sidecar import Index, serve

    class Values(Index):
        def __init__(self, directory, config):
            self.values = {}

        def apply(self, put, remove):
            for key in remove:
                self.values.pop(key, None)
            self.values.update((row.key, row.value) for row in put)

        def query(self, query):
            return sorted(key for key, value in self.values.items() if value == query)

    serve(Values)

The sidecar kills a program whose response is invalid. This module therefore checks what an index returns, and responds with an
error instead. It knows nothing of shards or of the cluster. docs/reference/sidecar.md describes the protocol.
"""

from __future__ import annotations

import abc
import contextlib
import hashlib
import inspect
import io
import itertools
import json
import os
import socket
import sys
import threading
import time
import traceback
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

__all__ = ["Index", "Row", "serve"]

# The protocol's limits.
_MAX_LINE_BYTES = 16 << 20
_MAX_INDEX_VERSION_BYTES = 64
# A page of stamps ends at either limit. JSON needs at most 6 bytes for a character, so a page stays far below a line's limit.
_PAGE_ROWS = 10_000
_PAGE_CHARACTERS = 1 << 20
# An error's text reaches clients and logs, and may quote a whole value.
_MAX_ERROR_CHARACTERS = 1000
# The time that the sidecar gives a program to exit. The program enforces it too, because the sidecar may be dead.
_EXIT_TIMEOUT_S = 10.0
# The same traceback is printed at most this often, since clients can repeat a bad query at any rate.
_TRACEBACK_INTERVAL_S = 60.0
# A larger module, such as a native library, is identified by its size and time, so that it doesn't delay each start.
_MAX_HASHED_BYTES = 16 << 20


class Row(NamedTuple):
    """A row to add to an index. `value` is the client's JSON. `stamp` identifies that value, and is only good for `Index.stamps`."""

    key: str
    stamp: str
    value: Any


class Index(abc.ABC):
    """The index of one copy of a shard. A subclass defines `apply` and `query`; the other methods are optional.

    Each instance is created, called and closed on a thread of its own, one call at a time. Instances run concurrently, and must
    not share rows. An exception fails only the call that raised it.
    """

    def __init__(self, directory: Path, config: Any) -> None:  # noqa: B027
        """Opens the index. It may write only below `directory`, which exists. `config` is the collection's, or None for `default`."""

    @abc.abstractmethod
    def apply(self, put: list[Row], remove: list[str]) -> Iterable[str] | None:
        """Adds or replaces the rows of `put`, and removes the keys of `remove`, which may be absent. No key occurs twice.

        May return keys of `put` that the index rejects. It must not have these afterwards, even with an earlier value.
        After an exception the sidecar retries, and this index serves no queries until the row is applied, overwritten or deleted.
        """

    @abc.abstractmethod
    def query(self, query: Any) -> Any:
        """Returns the result for a client's query: any JSON, in which numpy's scalars and arrays may stand for numbers and lists.

        The sidecar can merge the results of shards if they are lists of `{"key": ..., "score": ...}`, where a lower score is
        better. The client gets an exception's text with status 422.

        With `serve(..., partitions=True)`, this method also takes `prefix: str = ""`. It must then consider only the rows whose
        keys start with that. For a prefix, the result must be a list of objects with `key`, or a number, a bool or None.
        """

    def stamps(self) -> Iterable[tuple[str, str]]:
        """Returns or yields the key and stamp of every row, in any order. An index that persists rows must define this.

        The sidecar then sends only the differences. The default suits an index that is empty when it opens.
        """
        return ()

    @classmethod  # noqa: B027
    def validate(cls, value: Any, config: Any) -> None:
        """Raises an exception if `value` must not be written. The whole write then fails with status 422 and the exception's text.

        Runs on the node that receives the write, on any thread. The default accepts every value.
        """

    def close(self) -> None:  # noqa: B027
        """Saves or releases the index. It is not called after a crash. The directory may be gone, if the copy was deleted."""


def serve(index: type[Index], *, index_version: str | int | None = None, partitions: bool = False) -> None:
    """Serves instances of `index` to the sidecar that started this process. The program should end when this returns.

    The sidecar rebuilds saved indexes from the rows whenever the program changes: its command line, or any module that it has
    imported by now. To decide that yourself, give an `index_version` of at most 64 bytes. Change it whenever saved indexes no
    longer suit the program, such as with a new tokenizer.

    `partitions` declares that `Index.query` filters by its argument `prefix`, which partitioned collections need.

    Returns once the sidecar has disconnected and every index has closed. Raises `TypeError` if the class is incomplete.
    Raises `SystemExit` if there is no sidecar, or if an index is still busy 10 s after it disconnected.
    """
    _check_class(index)
    greeting = _greeting(index_version)
    if partitions:
        if "prefix" not in inspect.signature(index.query).parameters:
            raise TypeError(f'with partitions=True, {index.__name__}.query must take (self, query, prefix="")')
        greeting["partitions"] = True
    path = os.environ.get("RUVECTOR_SOCKET")
    if not path:
        command = " ".join([os.path.basename(sys.executable), *sys.argv])
        raise SystemExit(
            "error: RUVECTOR_SOCKET is not set, because ruvector-sidecar did not start this program. Run one of:\n"
            f"  ruvector-sidecar check --samples FILE -- {command}\n"
            f"  ruvector-sidecar store --layout TEXT [FLAGS] -- {command}"
        )
    # Stdout is the sidecar's log. A kill would lose what `print` has buffered.
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(line_buffering=True)
    try:
        control = _connect(path)
    except OSError as error:
        raise SystemExit(f"error: cannot connect to the sidecar at {path}: {error}") from None

    tracebacks = _Tracebacks()
    connections: list[_Connection] = []
    try:
        with control, control.makefile("rb") as lines, contextlib.suppress(ConnectionError):
            control.sendall(_encode(greeting))
            for line in lines:
                if line.endswith(b"\n") and json.loads(line).get("op") == "connect":
                    connections = [connection for connection in connections if connection.is_alive()]
                    # The socket is gone if the sidecar is stopping. The first connection then closes next.
                    with contextlib.suppress(ConnectionError, FileNotFoundError):
                        connection = _Connection(_connect(path), index, tracebacks, partitions)
                        connection.start()
                        connections.append(connection)
    finally:
        _close_all(connections)


def _greeting(index_version: object) -> dict[str, Any]:
    if index_version is None:
        return {"protocol": 1, "source_hash": _source_hash()}
    if not isinstance(index_version, (str, int)):
        raise TypeError(f"index_version must be a string or an integer, not {index_version!r}")
    if len(str(index_version).encode()) > _MAX_INDEX_VERSION_BYTES:
        raise ValueError(f"index_version must have at most {_MAX_INDEX_VERSION_BYTES} bytes")
    return {"protocol": 1, "index_version": str(index_version)}


def _source_hash() -> str:
    """Hashes the files of the imported modules. Libraries count too, since a new one may change a tokenizer or a file format."""
    digest = hashlib.sha256()
    for name, module in sorted(sys.modules.copy().items()):
        # An ordinary lookup would load a lazy module.
        file = inspect.getattr_static(module, "__file__", None)
        if isinstance(file, str) and name.partition(".")[0] != __package__:
            digest.update(_identity_of(Path(file)))
    return digest.hexdigest()


def _identity_of(file: Path) -> bytes:
    # A module in a zip archive has no file of its own.
    for path in (file, *file.parents):
        with contextlib.suppress(OSError):
            if path.is_file():
                status = path.stat()
                return path.read_bytes() if status.st_size <= _MAX_HASHED_BYTES else b"%d %d" % (status.st_size, status.st_mtime_ns)
    return b""


def _check_class(index: type[Index]) -> None:
    """Reports at startup the mistakes that would otherwise fail every call."""
    if not (isinstance(index, type) and issubclass(index, Index)):
        raise TypeError(f"serve takes a subclass of ruvector_cluster.sidecar.Index, not {index!r}")
    if inspect.isabstract(index):
        raise TypeError(f"{index.__name__} must define {' and '.join(sorted(index.__abstractmethods__))}")
    try:
        inspect.signature(index).bind(None, None)
    except TypeError:
        raise TypeError(f"{index.__name__}.__init__ must take (self, directory, config)") from None
    if inspect.isfunction(inspect.getattr_static(index, "validate")):
        raise TypeError(f"{index.__name__}.validate must be a @classmethod or @staticmethod, since it runs without an index")
    for name in ("apply", "query", "stamps", "validate", "close"):
        if inspect.iscoroutinefunction(getattr(index, name)):
            raise TypeError(f"{index.__name__}.{name} must not be async, since each index has a thread of its own")


def _connect(path: str) -> socket.socket:
    stream = socket.socket(socket.AF_UNIX)
    try:
        # Any library may have called `socket.setdefaulttimeout`, and connections are idle for long.
        stream.settimeout(None)
        stream.connect(path)
    except OSError:
        stream.close()
        raise
    return stream


def _close_all(connections: list[_Connection]) -> None:
    deadline = time.monotonic() + _EXIT_TIMEOUT_S
    for connection in connections:
        connection.stop_reading()
    for connection in connections:
        connection.join(max(deadline - time.monotonic(), 0))
    if any(connection.is_alive() for connection in connections):
        raise SystemExit(f"error: an index did not close within {_EXIT_TIMEOUT_S:g} s")


class _Connection(threading.Thread):
    """The thread of one connection, which owns that connection's index."""

    def __init__(self, stream: socket.socket, index: type[Index], tracebacks: _Tracebacks, takes_prefix: bool) -> None:
        # A daemon, so that a hung index can't keep the process alive.
        super().__init__(daemon=True)
        self._stream = stream
        self._class = index
        self._takes_prefix = takes_prefix
        self._tracebacks = tracebacks
        self._index: Index | None = None
        # The rest of the stamps that are being listed, and the cursor that continues them.
        self._listing: Iterator[tuple[str, str]] = iter(())
        self._cursor: str | None = None
        self._pages = itertools.count(1)

    def run(self) -> None:
        with self._stream, self._stream.makefile("rb", 1 << 16) as lines:
            with contextlib.suppress(OSError):
                for line in lines:
                    # A sidecar that dies while it writes leaves a partial line.
                    if line.endswith(b"\n"):
                        self._stream.sendall(self._respond(line))
            self._close_index()
            # The sidecar waits for this EOF. Closing alone would not send it while a forked child has the descriptor.
            with contextlib.suppress(OSError):
                self._stream.shutdown(socket.SHUT_RDWR)

    def stop_reading(self) -> None:
        """Makes the thread close its index after the current call."""
        with contextlib.suppress(OSError):
            self._stream.shutdown(socket.SHUT_RD)

    def _respond(self, line: bytes) -> bytes:
        op = "request"
        try:
            request = json.loads(line)
            op = request["op"]
            return _encode(self._call(op, request))
        # Extensions raise `BaseException` for a panic, and libraries call `sys.exit`.
        except BaseException as error:
            self._tracebacks.report(op, error)
            return _encode({"error": _describe(error)})

    def _call(self, op: str, request: dict[str, Any]) -> dict[str, Any]:
        if op == "validate":
            return self._validate(request["values"], request.get("config"))
        if op == "open":
            self._close_index()
            self._index = self._class(Path(request["dir"]), request.get("config"))
            return {}
        if op not in ("query", "apply", "stamps"):
            raise ValueError(f"unknown op {op!r}")
        if self._index is None:
            raise ValueError(f"{op} needs an open index")
        if op == "query":
            narrowing = {"prefix": request.get("prefix", "")} if self._takes_prefix else {}
            return {"result": self._index.query(request["query"], **narrowing)}
        if op == "apply":
            self._end_listing()
            return _apply(self._index, request)
        return self._list_stamps(self._index, request.get("cursor"))

    def _validate(self, values: list[Any], config: Any) -> dict[str, Any]:
        validate: Any = self._class.validate
        for value in values:
            try:
                # Ignoring a predicate's result would accept every value.
                if validate(value, config) is False:
                    raise ValueError("validate returned False")
            except Exception as error:
                # A `ValueError` is the intended way to refuse a value. Anything else may be a bug.
                if not isinstance(error, ValueError):
                    self._tracebacks.report("validate", error)
                return {"error": _describe(error)}
        return {}

    def _list_stamps(self, index: Index, cursor: str | None) -> dict[str, Any]:
        if cursor is None:
            self._end_listing()
            self._listing = iter(index.stamps())
        elif cursor != self._cursor:
            raise ValueError("the cursor of stamps has expired")
        # A generator that raised looks complete, so the cursor must not survive an exception.
        self._cursor = None
        rows: list[tuple[str, str]] = []
        characters = 0
        for key, stamp in self._listing:
            if not (isinstance(key, str) and isinstance(stamp, str)):
                raise TypeError(f"stamps must yield pairs of strings, not {(key, stamp)!r}")
            rows.append((key, stamp))
            characters += len(key) + len(stamp)
            if len(rows) == _PAGE_ROWS or characters >= _PAGE_CHARACTERS:
                self._cursor = str(next(self._pages))
                return {"rows": rows, "cursor": self._cursor}
        return {"rows": rows}

    def _end_listing(self) -> None:
        self._listing, self._cursor = iter(()), None

    def _close_index(self) -> None:
        self._end_listing()
        index, self._index = self._index, None
        if index is not None:
            try:
                index.close()
            except BaseException as error:
                self._tracebacks.report("close", error)


def _apply(index: Index, request: dict[str, Any]) -> dict[str, Any]:
    put = request.get("put", [])
    returned = index.apply([Row(row["key"], row["stamp"], row["value"]) for row in put], request.get("remove", []))
    if returned is None:
        return {}
    if isinstance(returned, Iterable) and not isinstance(returned, str):
        rejected = list(returned)
        keys = {row["key"] for row in put}
        if all(isinstance(key, str) and key in keys for key in rejected):
            return {"rejected": list(dict.fromkeys(rejected))}
        returned = rejected
    raise TypeError(f"apply must return None or a list of the keys of put that it rejects, not {returned!r}")


def _plain(value: Any) -> Any:
    """Converts numpy's scalars and arrays, without importing numpy."""
    if hasattr(value, "tolist"):
        return value.tolist()
    raise TypeError(f"it contains an object of type {type(value).__name__}")


# With `ensure_ascii`, a lone surrogate would become an escape that the sidecar can't read. Without it, encoding fails here.
_ENCODER = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":"), default=_plain)


def _encode(response: dict[str, Any]) -> bytes:
    try:
        line = (_ENCODER.encode(response) + "\n").encode()
    except (TypeError, ValueError, RecursionError) as error:
        reason = "it contains NaN or an infinity" if str(error).startswith("Out of range float") else error
        raise ValueError(f"the result is not JSON: {reason}") from None
    if len(line) > _MAX_LINE_BYTES:
        raise ValueError(f"the result has {len(line)} bytes, and the limit is {_MAX_LINE_BYTES}")
    return line


def _describe(error: BaseException) -> str:
    """Returns an exception as bounded, encodable text. A `ValueError` needs no type name, but `KeyError('k')` does."""
    name = type(error).__name__
    try:
        message = str(error)
    except Exception:
        message = ""
    text = name if not message else message if type(error) is ValueError else f"{name}: {message}"
    if len(text) > _MAX_ERROR_CHARACTERS:
        text = text[:_MAX_ERROR_CHARACTERS] + "..."
    return text.encode(errors="backslashreplace").decode()


class _Tracebacks:
    """Prints tracebacks to stderr, with a rate limit for each line that raises. The program's size bounds the number of those."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._printed_at: dict[tuple[str, str, int], float] = {}

    def report(self, op: str, error: BaseException) -> None:
        frame, line = list(traceback.walk_tb(error.__traceback__))[-1]
        site = (type(error).__name__, frame.f_code.co_filename, line)
        now = time.monotonic()
        with self._lock:
            if site in self._printed_at and now - self._printed_at[site] < _TRACEBACK_INTERVAL_S:
                return
            self._printed_at[site] = now
        parts = traceback.format_exception(type(error), error, error.__traceback__)
        text = "".join(part if len(part) <= _MAX_ERROR_CHARACTERS else part[:_MAX_ERROR_CHARACTERS] + "...\n" for part in parts)
        # A full disk or closed pipe must not cost the response.
        with contextlib.suppress(OSError, ValueError):
            sys.stderr.write(f"{op} failed (repeats are not printed for {_TRACEBACK_INTERVAL_S:g} s):\n{text}")
