"""Reads a value as Python and NumPy print it, by the rules of `vector-node import`. It parses the text, and never runs it."""

from __future__ import annotations

import ast
import math
import re
from typing import Any

#: A string, which stays as it is, or the whitespace that alone separates two elements of an array of NumPy.
_STRING_OR_GAP = re.compile(r"""'(?:[^'\\]|\\.)*'|"(?:[^"\\]|\\.)*"|(?<=[\w.'")\]}])(\s+)(?=[\w.'"(\[{]|-[\w.])""", re.DOTALL)
_CONSTANTS = {**dict.fromkeys(("nan", "inf", "-inf", "NaT")), "np.True_": True, "np.False_": False}
_WRAPPERS = ("array", "np.float", "np.int", "np.uint", "np.str_")


def parse_literal(text: str) -> Any:
    """Returns the value, with lists for tuples, sets and arrays. Raises ValueError, or what `ast.parse` raises."""
    source = _STRING_OR_GAP.sub(lambda found: "," if found[1] else found[0], text.strip())
    body = ast.parse(source, mode="eval").body
    # Python reads `1,5` as a tuple, and `[1,000]` as two numbers.
    if (isinstance(body, ast.Tuple) and not source.startswith("(")) or re.search(r"\d,00+\b", _STRING_OR_GAP.sub("", source)):
        raise ValueError("a number has a comma")
    return _value(body)


def _value(node: Any) -> Any:
    # A set of numbers, such as `{1,2}`, could be an array of PostgreSQL.
    if isinstance(node, (ast.List, ast.Tuple)) or (isinstance(node, ast.Set) and isinstance(_value(node.elts[0]), str)):
        return list(map(_value, node.elts))
    if isinstance(node, ast.Dict):
        return {_value(key): _value(item) for key, item in zip(node.keys, node.values)}
    if isinstance(node, ast.Call) and len(node.args) == 1:
        name, argument = ast.unparse(node.func), _value(node.args[0])
        if name.startswith(_WRAPPERS):
            return argument
        if name == "Decimal" and math.isfinite(float(argument)):
            return int(argument) if str(argument).lstrip("-").isdigit() else float(argument)
    if isinstance(node, (ast.Name, ast.Attribute, ast.UnaryOp)) and ast.unparse(node) in _CONSTANTS:
        return _CONSTANTS[ast.unparse(node)]
    return ast.literal_eval(node)
