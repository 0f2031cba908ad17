"""The contents of an access file at one point in time, and the TLS configuration derived from them.

Invariant: no error quotes a value from the file, or chains an exception that does. Any field may hold a misplaced token.
"""

from __future__ import annotations

import json
import os
import re
import socket
import ssl
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Literal, Optional

from .errors import ConfigError
from .origin import Origin, parse_origin
from .redact import redact

#: The environment variable whose token overrides that of an access file.
TOKEN_VARIABLE = "RUVECTOR_CLUSTER_TOKEN"
#: A longer path that doesn't exist is taken for a file's content, such as an access file in base64.
_MAX_MISSING_PATH = 512

#: The same limit as in the Rust client. An access file has about 1 kB.
_MAX_BYTES = 16 << 20

_REMEDY = "copy the access file again, or create one with `ruvector-cluster tokens create`"

# X509_V_ERR_* of OpenSSL.
_NOT_YET_VALID, _EXPIRED, _HOSTNAME_MISMATCH = 9, 10, 62

#: X509_V_FLAG_PARTIAL_CHAIN of OpenSSL, which Python 3.9 has no name for.
_PARTIAL_CHAIN = 0x80000

_LABEL = "[a-z0-9](?:[a-z0-9-]{0,61}[a-z0-9])?"
#: The same limit as in the Rust client. It leaves room for `ID.control.` in a DNS name.
_MAX_DOMAIN = 181

NodeKind = Literal["control", "data"]


class PeerRejected(ssl.SSLError):
    """A TLS handshake failed, and a retry would fail too."""

    #: Whether the certificate has another name, as that of the other kind of node does.
    is_other_kind = False


@dataclass(frozen=True)
class Credentials:
    """A parsed access file. Two values are equal if a connection opened with one can be reused for the other."""

    path: Path
    origins: tuple[Origin, ...] = field(compare=False)
    trust: str
    ca_pem: str = field(repr=False)
    token: Optional[str] = field(repr=False)

    def wrap(self, sock: socket.socket, kind: NodeKind) -> ssl.SSLSocket:
        """Wraps `sock` in TLS and takes ownership of it. The caller runs the handshake. Raises OSError."""
        with sock:
            context = _context(self.trust)
            context.load_verify_locations(cadata=self.ca_pem)
            return context.wrap_socket(sock, server_hostname=f"{kind}.{self.trust}", do_handshake_on_connect=False)

    def check_identity(self, origin: Origin, kind: NodeKind, sock: ssl.SSLSocket) -> None:
        """Checks the certificate after a handshake. Raises PeerRejected.

        An external CA also signs for other services, and OpenSSL would accept their wildcards, or a matching common name.
        """
        if not _is_domain(self.trust):
            return
        certificate: Any = sock.getpeercert() or {}
        names = [name.lower() for form, name in certificate.get("subjectAltName", ()) if form == "DNS"]
        fault = _identity_fault(names, kind, self.trust)
        if fault is not None:
            remedy = "check the address, then run `ruvector-cluster security check` on that node's files"
            raise self._rejected(origin, f"its certificate {fault}: {remedy}")

    def rejection(self, origin: Origin, kind: NodeKind, error: ssl.SSLError) -> PeerRejected:
        """Turns a failed handshake into an error with a remedy for operators."""
        if not isinstance(error, ssl.SSLCertVerificationError):
            option = "--trust" if _is_domain(self.trust) else "--security-dir" if kind == "control" else "--access"
            why = (
                f"it does not support TLS 1.3 ({error.reason}): check the address, and start the node with "
                f"{option}; an unsecured cluster needs no access file"
            )
        elif error.verify_code in (_NOT_YET_VALID, _EXPIRED):
            why = f"its {error.verify_message}: check the clocks of both machines, then `ruvector-cluster security status`"
        elif error.verify_code == _HOSTNAME_MISMATCH:
            why = (
                f"its certificate does not name {kind}.{self.trust}, so it is not a {kind} node: check the address, which is "
                f"probably that of a {'data' if kind == 'control' else 'control'} node"
            )
        else:
            why = (
                f"its certificate is not signed by the CA in that file ({error.verify_message}): if it belongs to another "
                f"cluster (expected trust id {self.trust}), check the address; if the file has missed a rotation, run "
                "`ruvector-cluster security refresh` on it; if the node has, give it the current security files"
            )
        rejected = self._rejected(origin, why)
        rejected.is_other_kind = isinstance(error, ssl.SSLCertVerificationError) and error.verify_code == _HOSTNAME_MISMATCH
        return rejected

    def _rejected(self, origin: Origin, why: str) -> PeerRejected:
        return PeerRejected(ssl.SSL_ERROR_SSL, f"{origin.netloc} failed verification against the access file {self.path}: {why}")


def _is_domain(trust: str) -> bool:
    """Returns whether an external CA issues the cluster's certificates."""
    return "." in trust


def _identity_fault(names: list[str], kind: NodeKind, domain: str) -> Optional[str]:
    """Returns why these DNS names don't identify one node of this kind. Names outside the domain are ignored."""
    prefixes = {name.removesuffix(f".{domain}") for name in names if name.endswith(f".{domain}")}
    if any("*" in prefix for prefix in prefixes):
        return f"has a wildcard name under {domain}, so it identifies no node"
    if kind not in prefixes:
        return f"lacks the DNS name {kind}.{domain}"
    others = [prefix for prefix in prefixes - {kind} if re.fullmatch(rf"({_LABEL}\.)?(control|data)", prefix)]
    if not others:
        return f"lacks the DNS name ID.{kind}.{domain}, where ID is the node's id"
    if len(others) > 1 or not others[0].endswith(f".{kind}"):
        return f"has the names of more than one identity under {domain}, so it identifies no node"
    return None


def read_credentials(path: Path) -> Credentials:
    """Reads an access file, and the token of TOKEN_VARIABLE. Raises ConfigError."""
    _check_tls_1_3()
    file = _read_object(path)
    urls, trust, ca_pem, token = (file.get(name) for name in ("urls", "trust", "ca_pem", "token"))
    if not isinstance(urls, list) or not urls:
        raise _file_error(path, "has no list of control nodes in `urls`")
    origins = [parse_origin(url, "https") if isinstance(url, str) else None for url in urls]
    if None in origins:
        raise _file_error(path, f"`urls[{origins.index(None)}]` is not https://HOST:PORT")
    trust = _parse_trust(trust)
    if trust is None:
        raise _file_error(
            path, "`trust` is not a valid trust id (`t`, then up to 62 letters or digits), nor a domain such as vec.example.com"
        )
    if not isinstance(ca_pem, str) or not _has_ca_of(ca_pem, trust):
        raise _file_error(path, "`ca_pem` contains no CA for the trust id in `trust`")
    if token is not None and not _is_token(token):
        raise _file_error(path, "`token` is not a valid token (visible ASCII characters without spaces)")
    given = os.environ.get(TOKEN_VARIABLE)
    if given and not _is_token(given):
        raise ConfigError(
            f"{TOKEN_VARIABLE} is not a valid token (visible ASCII characters without spaces): correct it, or unset it"
        )
    token = given or token
    return Credentials(path, tuple(filter(None, origins)), trust, ca_pem, token.strip() if token else None)


def _parse_trust(value: object) -> Optional[str]:
    text = value.strip().lower() if isinstance(value, str) else ""
    if not _is_domain(text):
        return text if re.fullmatch("t[a-z0-9]{0,62}", text) else None
    domain = text.removesuffix(".")
    labels = domain.split(".")
    # The last label begins with a letter, so that the name is not taken for an IP address.
    is_name = len(labels) > 1 and labels[-1][:1].isalpha() and all(re.fullmatch(_LABEL, label) for label in labels)
    return domain if is_name and len(domain) <= _MAX_DOMAIN else None


def _check_tls_1_3() -> None:
    if not ssl.HAS_TLSv1_3:
        raise ConfigError(
            f"a secure cluster needs TLS 1.3, and the `ssl` module of this Python lacks it ({ssl.OPENSSL_VERSION}): use a Python "
            "that is built with OpenSSL 1.1.1 or newer, such as that of python.org or Homebrew"
        )


def _read_object(path: Path) -> dict[str, Any]:
    try:
        with open(path, "rb") as file:
            found = json.loads(file.read(_MAX_BYTES).decode("utf-8-sig"))
        if isinstance(found, dict):
            return found
        why = "is not a JSON object"
    except OSError as error:
        why = f"can't be read ({error.strerror})"
    except UnicodeError:
        why = "is not UTF-8"
    except (ValueError, RecursionError) as error:
        why = f"is not valid JSON ({error})"
    # Raise outside the handlers, since a chained decoder exception would include the whole file.
    raise _file_error(path, why)


def _context(trust: str) -> ssl.SSLContext:
    """Creates a context for one connection. That is cheap with a few CAs, and threads and forks then share no locks."""
    # Not `create_default_context`, whose rules depend on the version of Python.
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    # As the nodes do, accept an external CA that lacks optional extensions, or that is an intermediate.
    context.verify_flags |= _PARTIAL_CHAIN if _is_domain(trust) else ssl.VERIFY_X509_STRICT
    return context


def _has_ca_of(ca_pem: str, trust: str) -> bool:
    context = _context(trust)
    with suppress(ssl.SSLError, TypeError, ValueError):
        context.load_verify_locations(cadata=ca_pem)
        return any(_is_domain(trust) or f"ruvector-cluster {trust} CA " in str(ca["subject"]) for ca in context.get_ca_certs())
    return False


def _is_token(text: object) -> bool:
    return isinstance(text, str) and re.fullmatch("[!-~]+", text.strip()) is not None


def _file_error(path: Path, why: str) -> ConfigError:
    if len(str(path)) > _MAX_MISSING_PATH and not os.path.exists(path):
        return ConfigError("access is not a path: give the path of an access file, not its content")
    return ConfigError(f"{redact(str(path))}: {why}: {_REMEDY}")
