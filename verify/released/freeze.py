#!/usr/bin/env python3
"""Writes Rust code that compiles only while a release's public API stays as it is.

    verify/released/freeze.py FOLDER [KNOWN.api ...] > verify/released/api/COMMIT.api

FOLDER has rustdoc's JSON of the release's crates (`scripts/exports.sh --freeze` does all this). Lines that a KNOWN file has are left out.
The JSON must include hidden items, and the crates that the client re-exports. Their items are frozen under the client's paths.

Each line of the output uses one item as a program could: it imports a path, matches an exhaustive type without a wildcard, reads
a field as its type, calls a function with its signature, implements a trait, or requires an implementation.
"""

from __future__ import annotations

import json
import re
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

Json = Any

CLIENT = "ruvector_cluster_client"
# Programs reach these crates only through the client's re-exports.
BEHIND_CLIENT = {"ruvector_cluster_data_node", "ruvector_cluster_protocol"}
# A module of this name exports internals to verify/ and bench/, and is outside the compatibility promise.
UNSTABLE = "unstable"
AUTO_TRAITS = {"Send", "Sync", "Unpin"}
# Implemented for the compiler or by a feature's derive, and not named by programs.
UNNAMED_TRAITS = {"StructuralPartialEq", "TrivialClone", "Drop"}
# rustdoc gives the path where another crate defines an item. These rules lead to the path where it exports it.
EXPORTED = [
    (r"^(core|alloc)::", "std::"),
    (r"^serde_core::", "serde::"),
    (r"^clap_builder::(?:\w+::)*", "clap::"),
    (r"^serde_json::\w+::(Error|Value)$", r"serde_json::\1"),
    (r"^tracing_subscriber::filter::env::", "tracing_subscriber::"),
    (r"^std::iter::traits::\w+::", "std::iter::"),
    (r"^std::(ffi|ops|net|future|num|task|io|str|collections|time)::(?:\w+::)+", r"std::\1::"),
    (r"^(bytes|chrono|futures_core|reqwest|tower_service)::(?!dns)(?:\w+::)+", r"\1::"),
    (r"^futures_core::(Stream|Future)$", r"futures::\1"),
    (r"^futures_core::BoxStream$", "futures::stream::BoxStream"),
    (r"^futures_core::BoxFuture$", "futures::future::BoxFuture"),
    (r"^reqwest::dns::resolve::", "reqwest::dns::"),
    (r"^http::extensions::", "http::"),
    (r"^http::header::\w+::", "http::header::"),
    (r"^tokio::runtime::task::\w+::", "tokio::task::"),
    (r"^tokio::(io|net|time|task|runtime)::(?:\w+::)+", r"tokio::\1::"),
    (r"^tokio::sync::mpsc::\w+::", "tokio::sync::mpsc::"),
    (r"^tokio::sync::(?:mutex|semaphore|rwlock)::", "tokio::sync::"),
    (r"^tokio_util::sync::(?:\w+::)+", "tokio_util::sync::"),
    (r"^axum_core::response::\w+::", "axum::response::"),
    (r"^axum_core::", "axum::"),
]


class Unnameable(Exception):
    """A type that no program can name, or whose path rustdoc leaves out. Only what needs its name goes unchecked."""


class Release:
    """The crates of a release, and the public paths of their items."""

    def __init__(self, folder: Path) -> None:
        self.crates: dict[str, Json] = {file.stem: json.loads(file.read_text()) for file in sorted(folder.glob("*.json"))}
        self.defined: dict[str, tuple[Json, Json]] = {}
        for crate in self.crates.values():
            for key, summary in crate["paths"].items():
                if summary["crate_id"] == 0 and key in crate["index"]:
                    self.defined[self.key(crate, key)] = (crate, crate["index"][key])
        self.paths: dict[str, list[str]] = {}
        self.deprecated_modules: list[str] = []
        for name, crate in self.crates.items():
            # Without a crate's JSON, its re-exported modules would silently go unchecked.
            if missing := (BEHIND_CLIENT - self.crates.keys()) & {each["name"] for each in crate["external_crates"].values()}:
                sys.exit(f"{folder} lacks the JSON of {', '.join(sorted(missing))}, which {name} depends on")
            if name not in BEHIND_CLIENT:
                self.walk(crate, crate["index"][str(crate["root"])], name)

    @staticmethod
    def key(crate: Json, item_id: object) -> str:
        if not (summary := crate["paths"].get(str(item_id))):
            raise Unnameable(item_id)
        return f"{summary['kind']} {'::'.join(summary['path'])}"

    def walk(self, crate: Json, module: Json, path: str) -> None:
        for item_id in module["inner"]["module"]["items"]:
            item = crate["index"][str(item_id)]
            use = item["inner"].get("use")
            if use and use["is_glob"] and "module" in crate["index"].get(str(use["id"]), {}).get("inner", {}):
                # The module may be private, and then has no path.
                self.walk(crate, crate["index"][str(use["id"])], path)
                continue
            if str(use["id"] if use else item_id) not in crate["paths"] or (use or item)["name"] == UNSTABLE:
                continue
            key = self.key(crate, use["id"] if use else item_id)
            inner = path if use and use["is_glob"] else f"{path}::{use['name'] if use else item['name']}"
            if inner != path:
                self.paths.setdefault(key, []).append(inner)
            # The contents of a re-exported crate are checked under that crate's name.
            if key.startswith("module ") and "::" in key and key in self.defined:
                if self.defined[key][1]["deprecation"]:
                    self.deprecated_modules.append(f"{inner}::")
                self.walk(*self.defined[key], inner)

    def public_path(self, key: str) -> str:
        path = key.split()[1]
        if key in self.paths:
            owner = path.split("::")[0]
            owner = CLIENT if owner in BEHIND_CLIENT else owner
            deprecated = tuple(self.deprecated_modules)
            return min(self.paths[key], key=lambda each: (each.split("::")[0] != owner, each.startswith(deprecated), len(each), each))
        if path.startswith(("ruvector", "vector_node")):
            raise Unnameable(path)
        for pattern, exported in EXPORTED:
            path = re.sub(pattern, exported, path)
        return path


class Writer:
    """Spells the types of one crate. `own` stands for `Self`."""

    def __init__(self, release: Release, crate: Json, own: str = "Self") -> None:
        self.release, self.crate, self.own = release, crate, own

    def item(self, item_id: object) -> Json:
        return self.crate["index"][str(item_id)]

    def path(self, path: Json) -> str:
        return self.release.public_path(self.release.key(self.crate, path["id"])) + self.arguments(path["args"])

    def arguments(self, arguments: Json) -> str:
        if not arguments:
            return ""
        if call := arguments.get("parenthesized"):
            return f"({', '.join(map(self.type, call['inputs']))}){self.result(call['output'])}"
        listed = arguments["angle_bracketed"]
        parts = [each.get("lifetime") or (self.type(each["type"]) if "type" in each else each["const"]["expr"]) for each in listed["args"]]
        for each in listed["constraints"]:
            binding = each["binding"]
            value = f" = {self.type(binding['equality']['type'])}" if "equality" in binding else f": {self.bounds(binding['constraint'])}"
            parts.append(each["name"] + value)
        return f"<{', '.join(parts)}>" if parts else ""

    def result(self, output: Json) -> str:
        return f" -> {self.type(output)}" if output else ""

    def trait(self, bound: Json) -> str:
        lifetimes = ", ".join(each["name"] for each in bound["generic_params"])
        return (f"for<{lifetimes}> " if lifetimes else "") + ("?" if bound.get("modifier") == "maybe" else "") + self.path(bound["trait"])

    def bounds(self, bounds: Json) -> str:
        def one(bound: Json) -> str:
            if "use" in bound:
                return f"use<{', '.join(next(iter(each.values())) for each in bound['use'])}>"
            return str(bound.get("outlives") or self.trait(bound["trait_bound"]))

        return " + ".join(map(one, bounds))

    def type(self, spec: Json) -> str:
        ((kind, inner),) = spec.items()
        if kind == "borrowed_ref":
            target = self.type(inner["type"])
            target = f"({target})" if target.startswith(("dyn ", "impl ")) else target
            return f"&{inner['lifetime'] + ' ' if inner['lifetime'] else ''}{'mut ' if inner['is_mutable'] else ''}{target}"
        if kind == "qualified_path":
            trait = inner["trait"]
            own = self.type(inner["self_type"])
            return f"<{own} as {self.path(trait)}>::{inner['name']}" if trait and trait["path"] else f"{own}::{inner['name']}"
        spellings = {
            "resolved_path": lambda: self.path(inner),
            "generic": lambda: self.own if inner == "Self" else inner,
            "primitive": lambda: "!" if inner == "never" else inner,
            "tuple": lambda: f"({''.join(self.type(each) + ',' for each in inner)})",
            "slice": lambda: f"[{self.type(inner)}]",
            "array": lambda: f"[{self.type(inner['type'])}; {inner['len']}]",
            "impl_trait": lambda: f"impl {self.bounds(inner)}",
            "dyn_trait": lambda: "dyn " + " + ".join([*map(self.trait, inner["traits"]), *filter(None, [inner["lifetime"]])]),
            "function_pointer": lambda: f"fn({', '.join(self.type(t) for _, t in inner['sig']['inputs'])}){self.result(inner['sig']['output'])}",
        }
        return str(spellings[kind]())  # type: ignore[no-untyped-call]

    def generics(self, *all_generics: Json, lifetime: str = "") -> tuple[str, str]:
        """The parameters in angle brackets, and the `where` clause."""
        lifetimes, others, clauses = [lifetime] if lifetime else [], [], []
        for generics in all_generics:
            for each in generics["params"]:
                name, kind = each["name"], each["kind"]
                if "lifetime" in kind:
                    lifetimes.append(name)
                elif "const" in kind:
                    others.append(f"const {name}: {self.type(kind['const']['type'])}")
                elif not kind["type"]["is_synthetic"]:
                    others.append(f"{name}: {self.bounds(kind['type']['bounds'])}".removesuffix(": "))
            for each in generics["where_predicates"]:
                if bound := each.get("bound_predicate"):
                    clauses.append(f"{self.type(bound['type'])}: {self.bounds(bound['bounds'])}")
                elif outlives := each.get("lifetime_predicate"):
                    clauses.append(f"{outlives['lifetime']}: {' + '.join(outlives['outlives'])}")
        listed = ", ".join(lifetimes + others)
        return f"<{listed}>" if listed else "", f" where {', '.join(clauses)}" if clauses else ""


def named(generics: Json, lifetimes: bool = True) -> str:
    """The parameters as arguments."""
    def is_named(kind: Json) -> bool:
        return lifetimes if "lifetime" in kind else not kind.get("type", {}).get("is_synthetic")

    names = [each["name"] for each in generics["params"] if is_named(each["kind"])]
    return f"<{', '.join(names)}>" if names else ""


def call(writer: Writer, path: str, function: Json, *outer: Json) -> str:
    """A function with the same signature that calls it."""
    inputs, output = function["sig"]["inputs"], writer.result(function["sig"]["output"])
    types, lifetime = [writer.type(spec) for _, spec in inputs], ""
    if inputs and inputs[0][0] == "self" and re.match(r"&(?!')", types[0]):
        lifetime, types[0] = "'s", "&'s " + types[0][1:]
        output = re.sub(r"&(?!')", "&'s ", output).replace("'_", "'s")
    parameters, clause = writer.generics(*outer, function["generics"], lifetime=lifetime)
    explicit = named(function["generics"], lifetimes=False)
    body = f"{path}{'::' + explicit if explicit else ''}({', '.join(f'a{n}' for n in range(len(types)))})"
    prefix, suffix = ("async ", ".await") if function["header"]["is_async"] else ("const " if function["header"]["is_const"] else "", "")
    return f"{prefix}fn f{parameters}({', '.join(f'a{n}: {t}' for n, t in enumerate(types))}){output}{clause} {{ {body}{suffix} }}"


def pattern(writer: Writer, path: str, item: Json, kind: Json) -> tuple[str, str]:
    """A pattern that names all public fields, and statements that require their types."""
    if isinstance(kind, str):
        return (f"{path} {{ .. }}" if "non_exhaustive" in item["attrs"] else path), ""
    ((form, inner),) = kind.items()
    ids = inner if form == "tuple" else inner["fields"]
    is_open = "non_exhaustive" in item["attrs"] or (None in ids if form == "tuple" else inner["has_stripped_fields"])
    fields = [writer.item(each) for each in ids if each is not None]
    listed = [f"{'r#' * (field['name'] == 'type')}{field['name']}: a{n}" for n, field in enumerate(fields)] + [".."] * is_open
    checks = ""
    for n, field in enumerate(fields):
        reference = {"borrowed_ref": {"lifetime": None, "is_mutable": False, "type": field["inner"]["struct_field"]}}
        with suppress(Unnameable):
            checks += f"let _: {writer.type(reference)} = a{n}; "
    return f"{path} {{ {', '.join(listed)} }}", checks


def shape(writer: Writer, path: str, item: Json, kind: str) -> Iterator[str]:
    """Matches a struct or an enum."""
    inner = item["inner"][kind]
    parameters, clause = writer.generics(inner["generics"])
    head = f"fn f{parameters}(v: &{path}{named(inner['generics'])}){clause}"
    if kind == "struct":
        fields, checks = pattern(writer, path, item, inner["kind"])
        if fields != f"{path} {{ .. }}":
            yield f"{head} {{ let {fields} = v; {checks}}}"
        return
    variants = [writer.item(each) for each in inner["variants"]]
    for variant in variants:
        fields, checks = pattern(writer, f"{path}::{variant['name']}", variant, variant["inner"]["variant"]["kind"])
        if checks:
            yield f"{head} {{ if let {fields} = v {{ {checks}}} }}"
    arms = " | ".join(f"E::{each['name']}" + ("" if each["inner"]["variant"]["kind"] == "plain" else " { .. }") for each in variants)
    rest = ", _ => ()" if "non_exhaustive" in item["attrs"] or inner["has_stripped_variants"] else ""
    yield f"use {path} as E; {head} {{ match v {{ {arms} => (){rest} }} }}"


def implementation(writer: Writer, block: Json, traits: list[str]) -> Iterator[str]:
    """Calls the methods of an `impl` block, or requires its trait. Traits of plain types are collected in `traits`."""
    if block["blanket_impl"] or block["is_negative"]:
        return
    writer = Writer(writer.release, writer.crate, writer.type(block["for"]))
    if trait := block["trait"]:
        name = trait["path"].split("::")[-1]
        if name in UNNAMED_TRAITS or (block["is_synthetic"] and name not in AUTO_TRAITS):
            return
        if not block["generics"]["params"] and "&" not in writer.own + writer.path(trait) and "'_" not in writer.own + writer.path(trait):
            traits.append(f"{writer.own}: {writer.path(trait)}")
            return
        parameters, clause = writer.generics(block["generics"], lifetime="'s")
        own, bound = (re.sub(r"&(?!')", "&'s ", each).replace("'_", "'s") for each in (writer.own, writer.path(trait)))
        arguments = named(block["generics"], lifetimes=False)
        required = f"{clause or ' where'}{',' * bool(clause)} {own}: {bound}"
        yield f"fn g{parameters}(_: Option<&'s {own}>){required} {{}} fn f{parameters}(v: Option<&'s {own}>){clause} {{ g{'::' * bool(arguments)}{arguments}(v) }}"
        return
    for member in map(writer.item, block["items"]):
        path = f"<{writer.own}>::{member['name']}"
        try:
            if "function" in member["inner"]:
                yield call(writer, path, member["inner"]["function"], block["generics"])
            elif not block["generics"]["params"]:
                yield f"const C: {writer.type(member['inner']['assoc_const']['type'])} = {path};"
        except Unnameable as error:
            print(f"not checked: {path}, because of {error}", file=sys.stderr)


def implementor(writer: Writer, path: str, trait: Json) -> Iterator[str]:
    """Implements a trait with only what it requires, and then with all that it has. Associated types are parameters."""
    required: list[str] = []
    provided: list[str] = []
    parameters = {"U": ""}
    for member in map(writer.item, trait["items"]):
        ((kind, inner),) = member["inner"].items()
        name = member["name"]
        if kind == "function":
            own, clause = writer.generics(inner["generics"])
            inputs = ", ".join(f"{'self' if each == 'self' else '_'}: {writer.type(spec)}" for each, spec in inner["sig"]["inputs"])
            head = f"{'async ' * inner['header']['is_async']}fn {name}{own}({inputs}){writer.result(inner['sig']['output'])}"
            body = "async { loop {} }" if "-> impl std::future::Future" in head else "loop {}"
            (provided if inner["has_body"] else required).append(f"{head}{clause} {{ {body} }}")
        elif kind == "assoc_type":
            required.append(f"type {name} = U{name};")
            parameters[f"U{name}"] = writer.bounds(inner["bounds"])
        else:
            (required if inner["value"] is None else provided).append(f"const {name}: {writer.type(inner['type'])} = loop {{}};")
    declared = ", ".join(f"{name}: {bounds}".removesuffix(": ") for name, bounds in parameters.items())
    head = f"struct P<U>(U); impl<{declared}> {path} for P<({', '.join(parameters)},)> where Self: {writer.bounds(trait['bounds'])}"
    for members in [required, required + provided] if provided else [required]:
        yield f"{head} {{ {' '.join(members)} }}"
    if trait["is_dyn_compatible"] and len(parameters) == 1:
        yield f"fn f(_: &dyn {path}) {{}}"


def uses(writer: Writer, path: str, item: Json) -> Iterator[str]:
    ((kind, inner),) = item["inner"].items()
    if kind == "function":
        yield call(writer, path, inner)
    elif kind == "constant":
        yield f"const C: {writer.type(inner['type'])} = {path};"
    elif kind == "type_alias" and not inner["generics"]["params"]:
        yield f"fn f(v: Box<{path}>) -> Box<{writer.type(inner['type'])}> {{ v }}"
    elif kind == "trait":
        yield from implementor(writer, path, inner)
    elif kind in ("struct", "enum"):
        traits: list[str] = []
        blocks = [writer.item(each)["inner"]["impl"] for each in inner["impls"]]
        for block in filter(lambda block: block["is_synthetic"], blocks):
            # rustdoc leaves the type's own bounds out of the implementations of auto traits.
            block["generics"]["params"] = inner["generics"]["params"]
            block["generics"]["where_predicates"] += inner["generics"]["where_predicates"]
        for lines in [*(implementation(writer, block, traits) for block in blocks), shape(writer, path, item, kind)]:
            try:
                yield from lines
            except Unnameable as error:
                print(f"not checked: a part of {path}, because of {error}", file=sys.stderr)
        bounds: dict[str, list[str]] = {}
        for own, trait in sorted(each.split(": ", 1) for each in traits):
            bounds.setdefault(own, []).append(trait)
        # The compiler refuses a `where` clause without parameters that does not hold.
        yield from (f"fn f() where {own}: {' + '.join(each)} {{}}" for own, each in bounds.items())


def shorten(line: str) -> str:
    """With the names of the prelude, and the aliases that verify/released/src/api.rs imports."""
    line = re.sub(r"\bstd::(?:option|result|vec|string|boxed|marker|clone|cmp|default|convert|iter|ops)::"
                  r"(Option|Result|Vec|String|Box|Send|Sync|Sized|Unpin|Copy|Clone|PartialEq|Eq|PartialOrd|Ord|Default|From|Into|AsRef|Iterator|IntoIterator|Fn|FnMut|FnOnce)\b", r"\1", line)
    return re.sub(r"\bruvector_cluster_(\w+)::", r"\1::", line).replace("ruvector_cluster::", "control::")


def lines_of(release: Release) -> Iterator[str]:
    modules: dict[str, list[str]] = {}
    for path in sorted({path for paths in release.paths.values() for path in paths}):
        module, name = path.rsplit("::", 1)
        modules.setdefault(module, []).append(name)
    yield from (f"use {module}::{{{', '.join(names)}}};" for module, names in modules.items())
    for key in sorted(release.paths.keys() & release.defined.keys(), key=release.public_path):
        crate, item = release.defined[key]
        try:
            yield from uses(Writer(release, crate), release.public_path(key), item)
        except Unnameable as error:
            print(f"not checked: {key}, because of {error}", file=sys.stderr)


def main() -> None:
    known = {line for file in sys.argv[2:] for line in Path(file).read_text().splitlines()}
    print("// Generated by verify/released/freeze.py. If a line does not compile, fix the library.")
    for line in lines_of(Release(Path(sys.argv[1]))):
        if (line := f"const _: () = {{ {shorten(line)} }};") not in known:
            print(line)


if __name__ == "__main__":
    main()
