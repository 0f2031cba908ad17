"""Parses node addresses."""

from __future__ import annotations

import ipaddress
import re
from dataclasses import dataclass
from functools import lru_cache
from typing import Iterable, Optional, Union

from .errors import ConfigError
from .redact import redact

_ORIGIN = re.compile(r"(?:https?://)?(\[[^\]]*\]|[A-Za-z0-9._-]+):([0-9]{1,5})/?", re.IGNORECASE)
#: More than the data nodes of a large cluster.
_CACHED_ORIGINS = 4_096


@dataclass(frozen=True)
class Origin:
    """One control node's address. `host` is a name, an IPv4 address, or an IPv6 address without brackets."""

    host: str
    port: int
    #: The scheme that the client uses, regardless of the original URL's.
    scheme: str = "http"

    @property
    def netloc(self) -> str:
        """The `host:port`, as in a URL or a `Host` header."""
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    @property
    def url(self) -> str:
        return f"{self.scheme}://{self.netloc}"


# Each request to a data node parses that node's address.
@lru_cache(maxsize=_CACHED_ORIGINS)
def parse_origin(text: str, scheme: str = "http") -> Optional[Origin]:
    """Parses `host:port` or `[v6]:port`, optionally after `http://`, or after `https://` if that is `scheme`. Returns None if invalid."""
    if scheme == "http" and _asks_for_tls(text):
        return None
    match = _ORIGIN.fullmatch(text.strip())
    if match is None or not 0 < int(match[2]) < 65_536:
        return None
    host = match[1]
    if host.startswith("["):
        try:
            host = str(ipaddress.IPv6Address(host[1:-1]))
        except ValueError:
            return None
    return Origin(host.lower(), int(match[2]), scheme)


def parse_seeds(seeds: Union[str, Iterable[str]], scheme: str = "http") -> tuple[Origin, ...]:
    """Parses seeds, keeping their order and dropping duplicates. A single string is split at commas.

    Raises ConfigError, which names the invalid seed.
    """
    given = seeds.split(",") if isinstance(seeds, str) else list(seeds)
    for index, seed in enumerate(given):
        # This comes first, since a comma in the password leaves a part of it in the seed before.
        if isinstance(seed, str) and "@" in seed:
            raise ConfigError(f"seeds[{index}] has a user name or a password: give HOST:PORT, and an access file as `access`")
    origins: dict[Origin, None] = {}
    for index, seed in enumerate(given):
        if not isinstance(seed, str):
            raise ConfigError(f"seeds[{index}] is {redact(repr(seed))}: give a string such as '10.0.0.1:7001'")
        origin = parse_origin(seed, scheme)
        if origin is None:
            raise ConfigError(f"seeds[{index}] is {redact(repr(seed))}: {_remedy(seed, scheme)}")
        origins[origin] = None
    if not origins:
        raise ConfigError("seeds is empty: give the address of at least one node, such as '10.0.0.1:7001'")
    return tuple(origins)


def _asks_for_tls(url: str) -> bool:
    return url.strip().lower().startswith("https://")


def _remedy(seed: str, scheme: str) -> str:
    seed = seed.strip()
    if scheme == "http" and _asks_for_tls(seed):
        return "TLS requires an access file: give `access`, or HOST:PORT of an unsecured cluster"
    if seed.count(":") > 1 and "[" not in seed and "//" not in seed:
        return "put an IPv6 address in brackets, as in '[::1]:7001'"
    return "give HOST:PORT, the address that a node listens on for clients, such as '10.0.0.1:7001'"
