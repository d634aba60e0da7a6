"""Creates and reads the JSON output of rustdoc."""

import os
import shlex
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

PROJECT = Path(__file__).resolve().parents[2]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR") or PROJECT / "target").resolve()
CRATES = ["durahub", "durahub_engine", "durahub_cluster", "durahub_proto"]
# The modules of `durahub_proto` that are generated from the protocols.
GENERATED = ("wire", "peer", "own", "scaler", "backend", "sandbox")

JSON_OUTPUT = ["-Z", "unstable-options", "--output-format", "json", "--cap-lints", "allow"]
ALL_ITEMS = ["--document-private-items", "--document-hidden-items"]

Item = dict[str, Any]
Index = dict[str, Item]


def run_rustdoc(sources: Path, options: list[str]) -> Path:
    """Returns a folder with the file NAME.json for each crate of a checkout."""
    # Cargo would take the pages of an earlier run for the result.
    shutil.rmtree(TARGET / "doc", ignore_errors=True)
    # The JSON output is unstable. Only rustdoc gets the variable, because cargo would compile some dependencies again.
    with tempfile.TemporaryDirectory() as folder:
        rustdoc = Path(folder, "rustdoc")
        rustdoc.write_text(f'#!/bin/sh\nRUSTC_BOOTSTRAP=1 exec rustdoc {shlex.join(JSON_OUTPUT + options)} "$@"\n')
        rustdoc.chmod(0o755)
        variables = {**os.environ, "RUSTDOC": str(rustdoc), "CARGO_TARGET_DIR": str(TARGET)}
        subprocess.run(["cargo", "doc", "--no-deps", "--lib"], cwd=sources, env=variables, check=True)
    return TARGET / "doc"


def is_hidden(item: Item) -> bool:
    return {"other": "#[doc(hidden)]"} in item["attrs"]


def is_shown(item: Item) -> bool:
    return item["visibility"] == "public" and not is_hidden(item)


def members(index: Index, module: Item) -> Iterator[tuple[str, Item | None]]:
    """Yields the names that a module shows, with their items. An item of another crate is None."""
    for item in filter(is_shown, (index[str(it)] for it in module["inner"]["module"]["items"])):
        if "use" not in item["inner"]:
            yield item["name"], item
            continue
        use = item["inner"]["use"]
        source = index.get(str(use["id"]))
        if source is not None and is_hidden(source):
            continue
        if not use["is_glob"]:
            yield use["name"], source
        elif source is not None:
            yield from members(index, source)
