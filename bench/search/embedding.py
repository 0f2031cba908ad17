# mypy: disable-error-code="import-not-found"
"""Embeds the glosses of WordNet with a sentence encoder.

WordNet 3.0 is Copyright 2006 by Princeton University (https://wordnet.princeton.edu), and is read from Debian's `wordnet-base`.
The encoder is all-MiniLM-L6-v2 of sentence-transformers, in Xenova's ONNX export with weights quantized to 8 bits.
"""

from __future__ import annotations

import os
import random
from collections.abc import Sequence
from pathlib import Path

import numpy as np
import onnxruntime
from huggingface_hub import hf_hub_download
from numpy.typing import NDArray
from tokenizers import Tokenizer

from .report import Failure, progress

_REPOSITORY = "Xenova/all-MiniLM-L6-v2"
_BATCH = 64


def glosses() -> list[str]:
    """Returns the distinct glosses in a fixed random order. WNSEARCHDIR is WordNet's own variable for its database directory."""
    directory = Path(os.environ.get("WNSEARCHDIR", "/usr/share/wordnet"))
    found: set[str] = set()
    for part in ("noun", "verb", "adj", "adv"):
        path = directory / f"data.{part}"
        if not path.is_file():
            raise Failure(f"{path} is missing: install wordnet-base, set WNSEARCHDIR, or pass --data synthetic")
        # The lines of the license begin with a space.
        found.update(line.partition(" | ")[2].strip() for line in path.read_text("utf-8").splitlines() if not line.startswith(" "))
    texts = sorted(found)
    random.Random(0).shuffle(texts)
    return texts


def embed(texts: Sequence[str], out: NDArray[np.float32], model_cache: Path) -> None:
    """Writes the mean of each text's token embeddings to its row of `out`, as a unit vector."""
    tokenizer = Tokenizer.from_file(hf_hub_download(_REPOSITORY, "tokenizer.json", cache_dir=model_cache)).compile()
    model = hf_hub_download(_REPOSITORY, "onnx/model_quantized.onnx", cache_dir=model_cache)
    session = onnxruntime.InferenceSession(model, providers=["CPUExecutionProvider"])
    tokens = [tokenizer.encode(text, padding=None).ids for text in texts]
    # A batch of texts with similar lengths needs little padding.
    order = sorted(range(len(texts)), key=lambda row: len(tokens[row]))
    for start in range(0, len(order), _BATCH):
        if start % (100 * _BATCH) == 0:
            progress(f"embedded {start:,} of {len(order):,} glosses")
        rows = order[start : start + _BATCH]
        ids = np.zeros((len(rows), len(tokens[rows[-1]])), np.int64)
        mask = np.zeros_like(ids)
        for at, row in enumerate(rows):
            ids[at, : len(tokens[row])] = tokens[row]
            mask[at, : len(tokens[row])] = 1
        hidden = session.run(None, {"input_ids": ids, "attention_mask": mask, "token_type_ids": np.zeros_like(ids)})[0]
        sums = (hidden * mask[:, :, None]).sum(axis=1)
        out[rows] = sums / np.linalg.norm(sums, axis=1, keepdims=True)
