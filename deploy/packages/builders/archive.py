"""The archive with the program, and the debug file that belongs to the program."""

import shutil
import time
import zipfile
from pathlib import Path

from builders.common import PROJECT, Build, run, source_time, write_gzip, write_tar
from builders.program import require_static

# The name under which each shell looks for the script.
COMPLETIONS = {"bash": "durahub.bash", "zsh": "_durahub", "fish": "durahub.fish"}


def build(build: Build) -> list[Path]:
    require_static(build, "archive")
    files = [build.program, PROJECT / "LICENSE", PROJECT / "README.md", PROJECT / "deploy/durahub.toml"]
    if build.platform.is_windows:
        return [build_zip(build, [*files, PROJECT / "docs/windows.md"])]
    file = build.output / f"{build.stem}.tar.gz"
    if build.platform.is_linux:
        files.append(PROJECT / "deploy/systemd/durahub.service")
    with write_gzip(file) as stream, write_tar(stream) as tar:
        for path in files:
            tar.add_path(f"{build.stem}/{path.name}", path)
        for shell, name in COMPLETIONS.items():
            tar.add_bytes(f"{build.stem}/completions/{name}", run(build.program, "completions", shell).encode())
    return [file]


def build_zip(build: Build, files: list[Path]) -> Path:
    file = build.output / f"{build.stem}.zip"
    # The format has no earlier time.
    modified = max(time.gmtime(source_time())[:6], (1980, 1, 1, 0, 0, 0))
    with zipfile.ZipFile(file, "w") as archive:
        for path in files:
            archive.writestr(zipfile.ZipInfo(f"{build.stem}/{path.name}", modified), path.read_bytes(), zipfile.ZIP_DEFLATED)
    return file


def build_debug_file(build: Build) -> list[Path]:
    file = build.output / f"{build.stem}.debug.gz"
    with (build.work / "durahub.debug").open("rb") as source, write_gzip(file) as stream:
        shutil.copyfileobj(source, stream)
    return [file]
