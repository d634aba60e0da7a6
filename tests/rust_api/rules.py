"""Checks two versions of a crate by the four rules of docs/upgrades.md#rust-programs.

cargo-semver-checks knows most ways to break a program. But it compares no types, misses implementations that are not
derived, and cannot tell which structs may grow. This module adds these checks, and that of new items.
Neither looks into a type that a public field exposes, but that no program can import.
"""

import json
import os
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from .rustdoc import GENERATED, TARGET, Index, Item, is_hidden, is_shown, members

SEMVER_CHECKS = "0.51.0"
# Rule 2 allows these findings of cargo-semver-checks. `own_violations` checks the structs that must not grow.
ALLOWED_LINTS = {"enum_variant_added", "constructible_struct_adds_field"}

# These modules are generated from the protocols and from the tables of metrics, which have promises of their own.
GROWING_MODULES = (
    *(f"durahub_proto::{module}::" for module in GENERATED),
    "durahub::telemetry::metrics::",
    "durahub_cluster::metrics::",
)
# These structs may gain public fields. No other program can build them, because it cannot import the type of `policy`.
NOT_CONSTRUCTIBLE = {"durahub::api::ApiSettings", "durahub::dispatch::DispatchSettings"}
# Items that are public although the baseline lacks them. Empty this set when the baseline moves.
ADDED: set[str] = set()


class Api:
    """The public items of a crate, by path."""

    def __init__(self, file: Path) -> None:
        document = json.loads(file.read_text())
        self.index: Index = document["index"]
        self.paths: Index = document["paths"]
        # The members of modules, and the own methods and constants of types.
        self.names: set[str] = set()
        # Types of fields and constants, and signatures of functions.
        self.types: dict[str, Any] = {}
        # The traits of each type, each with the implementing type and the associated types.
        self.traits: dict[str, list[Any]] = {}
        self.field_names: dict[str, set[str]] = {}
        # The structs that a program builds by naming all their fields.
        self.fixed_structs: set[str] = set()
        root = self.index[str(document["root"])]
        self.add(root["name"], root)

    def comparable(self, value: Any) -> Any:
        """Removes from a type or a signature what a program cannot notice: ids, names of parameters, and modules."""
        if isinstance(value, list):
            return [self.comparable(it) for it in value]
        if not isinstance(value, dict):
            return value
        if "path" in value:
            # rustdoc lists no path for an item inside a function.
            listed = self.paths.get(str(value["id"]))
            crate, *_, name = listed["path"] if listed else ["", *value["path"].split("::")]
            return {f"{crate}::{name}": self.comparable(value["args"])}
        if "is_c_variadic" in value:
            return self.comparable([[type_ for _, type_ in value["inputs"]], value["output"]])
        return {key: self.comparable(it) for key, it in value.items()}

    def items(self, ids: list[int]) -> list[Item]:
        return [self.index[str(it)] for it in ids]

    def fields(self, shape: str | dict[str, Any]) -> list[Item]:
        """The fields of a struct or a variant."""
        if isinstance(shape, str):
            return []
        (fields,) = shape.values()
        return self.items(fields if "tuple" in shape else fields["fields"])

    def add_parts(self, path: str, parts: list[Item]) -> None:
        for part in parts:
            if not is_hidden(part):
                # A field and a method can have the same name.
                separator = "." if "struct_field" in part["inner"] else "::"
                self.add(f"{path}{separator}{part['name']}", part)

    def add(self, path: str, item: Item) -> None:
        ((kind, definition),) = item["inner"].items()
        match kind:
            case "module":
                for name, member in members(self.index, item):
                    self.names.add(f"{path}::{name}")
                    if member is not None:
                        self.add(f"{path}::{name}", member)
            case "struct":
                fields = self.fields(definition["kind"])
                self.add_parts(path, list(filter(is_shown, fields)))
                self.add_implementations(path, definition["impls"])
                is_open = all(it["visibility"] == "public" for it in fields) and "non_exhaustive" not in item["attrs"]
                if is_open and not any("core::Default" in trait for trait, _ in self.traits[path]):
                    self.fixed_structs.add(path)
                self.field_names[path] = {it["name"] for it in fields}
            case "enum":
                self.add_parts(path, self.items(definition["variants"]))
                self.add_implementations(path, definition["impls"])
            case "variant":
                self.add_parts(path, self.fields(definition["kind"]))
            case "trait":
                self.add_parts(path, self.items(definition["items"]))
            case "function":
                is_async = definition["header"]["is_async"]
                self.types[path] = self.comparable([definition["sig"], definition["generics"], is_async])
            case "struct_field":
                self.types[path] = self.comparable(definition)
            case "constant" | "assoc_const" | "static" | "type_alias":
                self.types[path] = self.comparable(definition["type"])

    def add_implementations(self, path: str, ids: list[int]) -> None:
        self.traits[path] = []
        for block in (it["inner"]["impl"] for it in self.items(ids) if not is_hidden(it)):
            if block["trait"] is None:
                shown = list(filter(is_shown, self.items(block["items"])))
                self.names.update(f"{path}::{it['name']}" for it in shown)
                self.add_parts(path, shown)
            elif self.is_promised(block):
                parts = self.items(block["items"])
                types = [it["inner"]["assoc_type"] for it in parts if "assoc_type" in it["inner"]]
                self.traits[path].append(self.comparable([block["trait"], [block["for"], types]]))

    def is_promised(self, block: Item) -> bool:
        """Whether the sources have this implementation, and a program can name its trait and its type.

        The implementations of a type also include those of other types, such as `From<Public> for Private`.
        """
        if block["is_synthetic"] or block["blanket_impl"] is not None:
            return False
        ids = [str(it["id"]) for it in (block["trait"], block["for"].get("resolved_path")) if it]
        return all(is_shown(self.index[it]) if it in self.index else it in self.paths for it in ids)


def own_violations(old: Api, new: Api) -> Iterator[str]:
    for path in sorted(old.names - new.names):
        yield f"rule 1: {path} is missing or hidden; restore it, or re-export it under this path"
    for path, type_ in old.types.items():
        if new.types.get(path, type_) != type_:
            yield f"rule 1: {path} has another type or signature; keep it, and add a new item"
    for path, traits in old.traits.items():
        for (name,), _ in (it for it in traits if it not in new.traits.get(path, traits)):
            yield f"rule 1: {path} has lost or changed an implementation of {name}; restore it"
    for path in sorted(old.fixed_structs - NOT_CONSTRUCTIBLE):
        for field in sorted(new.field_names.get(path, set()) - old.field_names[path]):
            yield f"rule 3: {path} has the new field {field}, and the release has no Default for it; use a new struct"
    added = new.names - old.names
    for path in sorted(added - ADDED):
        parent = path.rpartition("::")[0]
        if parent not in added and not path.startswith(GROWING_MODULES):
            yield f"rule 4: {path} is new; make it pub(crate) or #[doc(hidden)]"


def install_semver_checks() -> Path:
    home = TARGET / f"semver-checks-{SEMVER_CHECKS}"
    program = home / "bin/cargo-semver-checks"
    if not program.exists():
        # Optimization would cost more time than it saves.
        profile = {"OPT_LEVEL": "0", "LTO": "off", "DEBUG": "false", "CODEGEN_UNITS": "16"}
        variables = {**os.environ, **{f"CARGO_PROFILE_RELEASE_{name}": it for name, it in profile.items()}}
        # Without this variable, cargo builds in a temporary folder.
        variables.pop("CARGO_TARGET_DIR", None)
        package = f"cargo-semver-checks@{SEMVER_CHECKS}"
        subprocess.run(["cargo", "install", "--quiet", "--locked", "--root", home, package], env=variables, check=True)
    return program


def semver_violations(old: Path, new: Path) -> Iterator[str]:
    options = ["--release-type=minor", "--color=never", f"--baseline-rustdoc={old}", f"--current-rustdoc={new}"]
    ended = subprocess.run([install_semver_checks(), "semver-checks", *options], capture_output=True, text=True)
    # With files of rustdoc, the program reads no configuration, so its report must be filtered.
    failures = list(re.finditer(r"^--- failure (\w+):.*?(?=^--- |\Z)", ended.stdout, re.MULTILINE | re.DOTALL))
    if ended.returncode != 0 and not failures:
        raise RuntimeError(f"cargo-semver-checks has failed:\n{ended.stdout}{ended.stderr}")
    yield from (it[0].strip() for it in failures if it[1] not in ALLOWED_LINTS)


def violations(old: Path, new: Path) -> list[str]:
    """Compares two files of rustdoc. They must include private and hidden items."""
    return [*semver_violations(old, new), *own_violations(Api(old), Api(new))]
