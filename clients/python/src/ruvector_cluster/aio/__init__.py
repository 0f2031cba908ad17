"""The asyncio client. It runs the blocking client's calls on worker threads, so retries, TLS and routing are implemented once.

Invariant: after the constructor, the event loop's thread never blocks on a socket, a file or another thread's call.
"""

from .client import AsyncClient, AsyncRows, AsyncVectors
from .watch import AsyncWatch

__all__ = ["AsyncClient", "AsyncRows", "AsyncVectors", "AsyncWatch"]
