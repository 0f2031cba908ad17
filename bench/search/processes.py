"""What all servers of the benchmark need: a free port, waiting for them, and stopping them."""

from __future__ import annotations

import random
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator

from .report import Failure, progress

STEP_TIMEOUT_S = 600.0
_STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
_STOP_TIMEOUT_S = 5.0
POLL_S = 0.05
#: A node saves its index 5 s after the last change, so a shorter pause does not show that its work is done.
_IDLE_WINDOW_S = 6.0
#: A server is idle if its processes together use less than this share of a core.
_IDLE_CPU_SHARE = 0.15
_IDLE_TIMEOUT_S = 120.0
#: Below the ports of the tests and of outgoing connections, so that neither takes the port of a server that is restarting.
_PORTS = range(4_000, 7_000)
#: One supply for all servers, so that none gets a port that another has reserved but not yet bound.
_unused_ports = random.sample(_PORTS, len(_PORTS))


def free_ports() -> Iterator[int]:
    """Yields loopback ports that are free for TCP, and for the UDP of gossip."""
    while _unused_ports:
        port = _unused_ports.pop()
        with socket.socket() as tcp, socket.socket(type=socket.SOCK_DGRAM) as udp:
            try:
                tcp.bind(("127.0.0.1", port))
                udp.bind(("127.0.0.1", port))
            except OSError:
                continue
        yield port
    raise Failure(f"no port from {_PORTS.start} to {_PORTS.stop - 1} is free")


def wait_until(what: str, condition: Callable[[], bool], timeout_s: float = STEP_TIMEOUT_S, interval_s: float = POLL_S) -> None:
    started = time.monotonic()
    while not condition():
        elapsed_s = time.monotonic() - started
        if elapsed_s > timeout_s:
            raise Failure(f"timed out after {timeout_s:.0f} s waiting until {what}")
        # Polls take CPU time from the servers, and a measurement needs only 1 % precision.
        time.sleep(max(interval_s, elapsed_s / 100))


def wait_until_idle(name: str, cpu_s: Callable[[], float]) -> None:
    """Waits for a server's background work to end. If it does not end, it counts toward the next measurement."""
    deadline = time.monotonic() + _IDLE_TIMEOUT_S
    while time.monotonic() < deadline:
        before = cpu_s()
        time.sleep(_IDLE_WINDOW_S)
        if cpu_s() - before < _IDLE_CPU_SHARE * _IDLE_WINDOW_S:
            return
    progress(f"{name}: still busy after {_IDLE_TIMEOUT_S:.0f} s without requests")


def stop(process: subprocess.Popen[bytes], how: signal.Signals) -> None:
    """Sends a signal, and kills the process unless it exits soon."""
    process.send_signal(how)
    try:
        process.wait(_STOP_TIMEOUT_S)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()


def run_benchmark(run: Callable[[], bool]) -> None:
    """Exits with 1 unless `run` returns that all requirements are met."""
    for stop_signal in _STOP_SIGNALS:
        signal.signal(stop_signal, _exit)
    try:
        sys.exit(0 if run() else 1)
    except Failure as failure:
        sys.exit(f"error: {failure}")


def _exit(number: int, _frame: object) -> None:
    """Unwinds, which stops the servers. A second signal must not interrupt that."""
    for each in _STOP_SIGNALS:
        signal.signal(each, signal.SIG_IGN)
    sys.exit(128 + number)
