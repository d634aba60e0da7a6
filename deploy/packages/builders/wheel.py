"""The Python wheel. maturin builds it from pyproject.toml, as it does for `pip install git+URL`."""

import shutil
import sys
from pathlib import Path

from builders.common import SOURCES, Build, installed_tool, run, source_time
from builders.program import is_static

TOOLS = ("maturin==1.17.0", "wheel==0.48.0")


def install_tools(home: Path) -> None:
    run(sys.executable, "-m", "venv", home)
    run(home / "bin/pip", "install", "--quiet", "--disable-pip-version-check", *TOOLS)


def build(build: Build) -> list[Path]:
    tools = installed_tool("maturin", f"{TOOLS} {sys.version}", install_tools) / "bin"
    folder = build.work / "wheel"
    folder.mkdir()
    # maturin moves the program, so it gets a copy.
    program = shutil.copy(build.program, folder)
    options = ["--target", build.platform.rust_target, "--target-dir", str(folder / "target"), "--out", str(folder)]
    if is_static(build):
        # A static program needs no C library. This is the oldest Linux that Rust supports.
        options += ["--compatibility", "manylinux2014"]
    variables = {
        "CARGO": str(SOURCES / "cargo-with-program"),
        "READY_PROGRAM": str(program),
        "SOURCE_DATE_EPOCH": str(source_time()),
    }
    run(tools / "maturin", "build", "--quiet", *options, variables=variables)
    if is_static(build):
        # pip on Alpine needs this tag. maturin refuses it for a program that contains glibc.
        alpine = f"+musllinux_1_2_{build.platform.rust_target.partition('-')[0]}"
        run(tools / "wheel", "tags", "--remove", "--platform-tag", alpine, *folder.glob("*.whl"), variables=variables)
    (wheel,) = folder.glob("*.whl")
    return [Path(shutil.move(wheel, build.output / wheel.name))]
