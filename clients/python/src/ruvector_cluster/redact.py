"""Hides secrets in the messages that quote an argument, since a user may pass a secret in the wrong place."""

from __future__ import annotations

import re

_TOKEN = re.compile(r"rvc_[0-9a-fA-F]{16,}")
#: From the colon after a user's name to the last `@` of the word.
_PASSWORD = re.compile(r":(?!//)\S*@")


def redact(text: str) -> str:
    """Replaces each token, and the password of each URL or address, with `***`."""
    return _PASSWORD.sub(":***@", _TOKEN.sub("rvc_***", text))
