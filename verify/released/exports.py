#!/usr/bin/env python3
"""Compares the public items that no release has with the list in unreleased.txt. scripts/exports.sh runs it.

An export is a name in a module, or a field, variant, method, associated constant or trait item of a public type or trait.
Implementations of traits are not listed.

The .api files of freeze.py say what is released. Only their names count here, since the compiler checks their signatures. A name
is looked up through today's paths, so an item stays released when it moves or gains another path.
"""

from __future__ import annotations

import argparse
import re
import sys
from collections.abc import Iterator
from pathlib import Path

from freeze import Json, Release, shorten

LIST = "unreleased.txt"
HEADER = "# The public items that the next release will freeze. `scripts/exports.sh --update` writes this file."
PATH = r"\w+(?:::\w+)*"
KINDS = {"assoc_const": "constant", "assoc_type": "type", "type_alias": "type"}

# The key of a module, type or trait (`Release.key`), and a name in it. A field is named `.field` or `Variant.field`, since a
# method may have the same name.
Export = tuple[str, str]


def names_in(line: str) -> Iterator[tuple[str, str]]:
    """Yields what a line of an .api file uses: the path of a module, type or trait, and a name in it."""
    if match := re.search(rf"\{{ use ({PATH})::\{{(.*?)\}};", line):
        yield from ((match[1], name) for name in match[2].split(", "))
    elif match := re.search(rf"\{{ use ({PATH}) as E;", line):
        yield from ((match[1], variant) for variant in re.findall(r"\bE::(\w+)", line))
    elif match := re.search(rf"\{{ (if )?let ({PATH}) \{{(.*?)\}} = v", line):
        owner, _, variant = match[2].rpartition("::") if match[1] else (match[2], "", "")
        yield from ((owner, f"{variant}.{field}") for field in re.findall(r"(\w+): a\d+", match[3]))
    elif match := re.search(rf"struct P<U>.*? ({PATH}) for P<(.*)", line):
        yield from ((match[1], name) for name in re.findall(r"\b(?:fn|type|const) (\w+)", match[2]))
    elif match := re.search(rf"[{{=] <(?:\w+ as )?({PATH})(?:<.*>)?>::(\w+)", line):
        yield match[1], match[2]


def fields(crate: Json, kind: Json) -> Iterator[str]:
    """Yields the public fields of a struct or a variant."""
    if not isinstance(kind, str):
        ((form, inner),) = kind.items()
        ids = inner if form == "tuple" else inner["fields"]
        yield from (crate["index"][str(each)]["name"] for each in ids if each is not None)


def members(crate: Json, item: Json) -> Iterator[tuple[str, str]]:
    """Yields the name and the kind of each public member of a type or trait."""
    ((kind, inner),) = item["inner"].items()
    associated = inner["items"] if kind == "trait" else []
    if kind == "struct":
        yield from ((f".{name}", "field") for name in fields(crate, inner["kind"]))
    if kind == "enum":
        for variant in (crate["index"][str(each)] for each in inner["variants"]):
            yield variant["name"], "variant"
            yield from ((f"{variant['name']}.{name}", "field") for name in fields(crate, variant["inner"]["variant"]["kind"]))
    if kind in ("struct", "enum"):
        blocks = (crate["index"][str(each)]["inner"]["impl"] for each in inner["impls"])
        associated = [each for block in blocks if not block["trait"] for each in block["items"]]
    for member in (crate["index"][str(each)] for each in associated):
        (member_kind,) = member["inner"]
        yield member["name"], KINDS.get(member_kind, "method")


def unreleased(release: Release, frozen: list[str]) -> list[str]:
    """Returns a sorted line for each export that none of the `frozen` lines uses."""
    # A path may name several items, such as a module and a function. A crate's root has its name as its key.
    keys: dict[str, list[str]] = {shorten(f"{name}::"): [name] for name in release.crates}
    for key, paths in release.paths.items():
        for path in paths:
            keys.setdefault(shorten(f"{path}::"), []).append(key)
    released = {(key, name) for line in frozen for owner, name in names_in(line) for key in keys.get(f"{owner}::", [])}

    exports: set[tuple[Export, str]] = set()
    for key, paths in release.paths.items():
        kind = key.split()[0]
        for module, _, name in (path.rpartition("::") for path in paths):
            owners = (each for each in keys[shorten(f"{module}::")] if each in release.crates or each.startswith("module "))
            exports.add(((next(owners), name), KINDS.get(kind, kind)))
        if key in release.defined:
            exports.update(((key, name), kind) for name, kind in members(*release.defined[key]))
    lines = []
    for (owner, name), kind in exports:
        if (owner, name) not in released:
            path = owner if owner in release.crates else release.public_path(owner)
            lines.append(f"{path}::{name} ({kind})".replace("::.", "."))
    return sorted(lines)


def difference(listed: list[str], current: list[str]) -> str:
    """Describes how the list differs from the current exports, and what to do. Returns an empty text if it doesn't."""
    text = ""
    if added := sorted(set(current) - set(listed)):
        text += f"These items are public, but not in {LIST}:\n" + "".join(f"  + {line}\n" for line in added)
        text += "The next release would freeze them. Make an internal item `pub(crate)`. If only verify/ or bench/ needs it,\n"
        text += "export it from a `#[doc(hidden)] pub mod unstable`.\n"
    if removed := sorted(set(listed) - set(current)):
        text += f"These items are in {LIST}, but are gone, private or released:\n" + "".join(f"  - {line}\n" for line in removed)
    return text and text + "If the change is intended, run `scripts/exports.sh --update` and commit the list."


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--update", action="store_true", help="rewrite the list instead of comparing with it")
    parser.add_argument("json", type=Path, help="the folder with rustdoc's JSON")
    parser.add_argument("api", type=Path, help=f"the folder with the .api files and {LIST}")
    options = parser.parse_args()
    release = Release(options.json)
    if not release.crates:
        sys.exit(f"{options.json} has no JSON of rustdoc")
    frozen = [line for file in options.api.glob("*.api") for line in file.read_text().splitlines()]
    current, file = unreleased(release, frozen), options.api / LIST
    if options.update:
        file.write_text("\n".join([HEADER, *current, ""]))
    listed = [line for line in file.read_text().splitlines() if not line.startswith("#")]
    if text := difference(listed, current):
        sys.exit(text)
    print(f"{file} lists all unreleased exports: {len(current)}")


if __name__ == "__main__":
    main()
