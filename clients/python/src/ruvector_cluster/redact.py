"""Hides secrets in the messages that quote an argument, since a user may pass a secret in the wrong place."""

from __future__ import annotations

import re

_TOKEN = re.compile(r"rvc_[0-9a-fA-F]{16,}")
#: From the colon after a user's name to the last `@`, since a password may have any character.
_PASSWORD = re.compile(r"(://[^\s/:]*:|:(?!//|\s)).*@", re.DOTALL)


def redact(text: str) -> str:
    """Replaces each token, and the password of each URL or address, with `***`."""
    return _PASSWORD.sub(r"\1***@", _TOKEN.sub("rvc_***", text))
