"""Compiles the program, checks it, and removes its debug information."""

import shutil
from pathlib import Path

from builders.common import PROJECT, TARGET, Build, BuildError, run

MINGW_STRIP = "x86_64-w64-mingw32-strip"


def compile_dist(build: Build) -> Path:
    options = ["--windows"] if build.platform.is_windows else []
    return Path(run(PROJECT / "deploy/build-program", *options, variables={"CARGO_TARGET_DIR": str(TARGET)}).strip())


def prepare(build: Build, source: Path) -> None:
    """Creates `build.program` from the program `source`."""
    source = source.resolve()
    if build.platform.is_windows:
        prepare_for_windows(build, source)
        return
    printed = run(source, "--version").strip()
    if printed.split()[:2] != ["durahub", build.version]:
        raise BuildError(f'{source} says "{printed}", but the sources are durahub {build.version}; compile it again')
    if build.platform.is_linux:
        run(PROJECT / "deploy/image-root", source, build.work)
    else:
        build.program.parent.mkdir()
        shutil.copy(source, build.program)
        run("strip", "-S", build.program)
        # On arm64, macOS runs only programs whose signature matches their content.
        run("codesign", "--force", "--sign", "-", build.program)


def prepare_for_windows(build: Build, source: Path) -> None:
    """This machine cannot ask the program for its version. The tests of a release do that on Windows."""
    with source.open("rb") as file:
        if file.read(2) != b"MZ":
            raise BuildError(f"--program: {source} is no program for Windows; name a durahub.exe, or omit --windows")
    build.program.parent.mkdir()
    run(MINGW_STRIP, "-o", build.program, source)


def is_static(build: Build) -> bool:
    return build.platform.is_linux and "INTERP" not in run("readelf", "--program-headers", build.program)


def require_static(build: Build, kind: str) -> None:
    if build.platform.is_linux and not is_static(build):
        raise BuildError(f"--program: the {kind} needs a static program; omit --program, or build only wheel and npm")
