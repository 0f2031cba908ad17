"""The cases of declared types, which `vector-node import` runs too."""

from __future__ import annotations

import json
import unittest
from pathlib import Path

from ruvector_cluster._cli.column_types import convert

CASES = Path(__file__).resolve().parents[3] / "crates" / "vector-node" / "tests" / "data" / "declared_types.jsonl"


class DeclaredTypes(unittest.TestCase):
    def test_long_integer_keeps_its_digits(self) -> None:
        self.assertEqual(convert("number", "89012601234567890121.00"), 89012601234567890121)

    def test_each_cell_gives_the_same_result_as_in_vector_node(self) -> None:
        for line in CASES.read_text().splitlines():
            case = json.loads(line)
            with self.subTest(line):
                if case.get("refused"):
                    self.assertRaises(ValueError, convert, case["type"], case["cell"])
                else:
                    # As text, since Python takes 1, 1.0 and True for equal.
                    self.assertEqual(json.dumps(convert(case["type"], case["cell"])), json.dumps(case["result"]))
