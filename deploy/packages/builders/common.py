"""What all kinds of packages need: the platform, the version, tools, and archives that do not depend on the builder."""

import contextlib
import fcntl
import functools
import gzip
import io
import os
import platform
import re
import shutil
import subprocess
import sys
import tarfile
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import IO

SOURCES = Path(__file__).resolve().parent.parent
PROJECT = SOURCES.parent.parent
TARGET = Path(os.environ.get("CARGO_TARGET_DIR") or PROJECT / "target").resolve()


class BuildError(Exception):
    """A problem that the user can mend. The text says how."""


@dataclass(frozen=True)
class Platform:
    """A platform, with the names that Rust, npm and OCI images have for it."""

    rust_target: str
    os: str
    npm_cpu: str
    oci_cpu: str

    @property
    def is_linux(self) -> bool:
        return self.os == "linux"

    @property
    def is_windows(self) -> bool:
        return self.os == "win32"

    @property
    def name(self) -> str:
        """The name in the files that users download."""
        return f"{'windows' if self.is_windows else self.os}-{self.oci_cpu}"

    @property
    def dotnet_runtime(self) -> str:
        system = {"linux": "linux", "darwin": "osx", "win32": "win"}[self.os]
        return f"{system}-{self.npm_cpu}"


# These packages are built on Linux, with MinGW.
WINDOWS = Platform("x86_64-pc-windows-gnu", "win32", "x64", "amd64")
# The keys are the outputs of `uname -s` and `uname -m`.
PLATFORMS = {
    ("Linux", "x86_64"): Platform("x86_64-unknown-linux-gnu", "linux", "x64", "amd64"),
    ("Linux", "aarch64"): Platform("aarch64-unknown-linux-gnu", "linux", "arm64", "arm64"),
    ("Darwin", "x86_64"): Platform("x86_64-apple-darwin", "darwin", "x64", "amd64"),
    ("Darwin", "arm64"): Platform("aarch64-apple-darwin", "darwin", "arm64", "arm64"),
}
ALL_PLATFORMS = [*PLATFORMS.values(), WINDOWS]


@dataclass(frozen=True)
class Build:
    """One run of the command. `work` is an empty folder that is deleted afterwards."""

    version: str
    platform: Platform
    work: Path
    output: Path
    image: str
    source_url: str | None
    all_platforms: bool

    @property
    def program(self) -> Path:
        """The program without debug information. On Linux, `work` has all files of `deploy/image-root`."""
        return self.work / "root" / ("durahub.exe" if self.platform.is_windows else "durahub")

    @property
    def stem(self) -> str:
        """The beginning of the names of files for this platform."""
        return f"durahub-{self.version}-{self.platform.name}"


def host_platform() -> Platform:
    system, machine = platform.system(), platform.machine()
    if (system, machine) not in PLATFORMS:
        raise BuildError(f"there are no packages for {system} on {machine}; use Linux or macOS on x86-64 or arm64")
    return PLATFORMS[system, machine]


def project_version() -> str:
    found = re.search(r'^version = "(.+)"$', (PROJECT / "Cargo.toml").read_text(), re.M)
    if found is None:
        raise BuildError("Cargo.toml: the version of the workspace is missing")
    return found[1]


def run(*command: str | Path, folder: Path = PROJECT, variables: Mapping[str, str] | None = None) -> str:
    """Runs a command that must succeed, and returns its output. Its messages go to the terminal."""
    environment = {**os.environ, **(variables or {})}
    result = subprocess.run(command, cwd=folder, env=environment, stdout=subprocess.PIPE, text=True)
    if result.returncode != 0:
        sys.stderr.write(result.stdout)
        raise BuildError(f"`{' '.join(map(str, command))}` ended with code {result.returncode}")
    return result.stdout


def installed_tool(name: str, pins: str, install: Callable[[Path], None]) -> Path:
    """Returns the folder of a tool. Calls `install` with an empty folder, unless the same `pins` are installed."""
    home = TARGET / "package-tools" / name
    home.parent.mkdir(parents=True, exist_ok=True)
    with home.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        stamp = home / "installed"
        if not stamp.is_file() or stamp.read_text() != pins:
            shutil.rmtree(home, ignore_errors=True)
            home.mkdir()
            install(home)
            stamp.write_text(pins)
    return home


@functools.cache
def source_time() -> int:
    """The time of all packed files: SOURCE_DATE_EPOCH, or the time of the commit. So equal inputs give equal files."""
    if os.environ.get("SOURCE_DATE_EPOCH"):
        return int(os.environ["SOURCE_DATE_EPOCH"])
    if (PROJECT / ".git").exists():
        return int(run("git", "log", "-1", "--format=%ct"))
    return int((PROJECT / "Cargo.toml").stat().st_mtime)


class Tar:
    """Writes a tar file. The user, the time and the umask of the build do not appear in it."""

    def __init__(self, tar: tarfile.TarFile) -> None:
        self._tar = tar

    def add_bytes(self, name: str, content: bytes, mode: int = 0o644, owner: int = 0) -> None:
        entry = self._entry(name, mode, owner)
        entry.size = len(content)
        self._tar.addfile(entry, io.BytesIO(content))

    def add_path(self, name: str, path: Path, owner: int = 0) -> None:
        """Adds a file, a link, or a folder without its content."""
        if path.is_symlink():
            entry = self._entry(name, 0o777, owner)
            entry.type, entry.linkname = tarfile.SYMTYPE, os.readlink(path)
            self._tar.addfile(entry)
        elif path.is_dir():
            entry = self._entry(name, 0o1777 if path.stat().st_mode & 0o1000 else 0o755, owner)
            entry.type = tarfile.DIRTYPE
            self._tar.addfile(entry)
        else:
            self.add_bytes(name, path.read_bytes(), 0o755 if path.stat().st_mode & 0o100 else 0o644, owner)

    @staticmethod
    def _entry(name: str, mode: int, owner: int) -> tarfile.TarInfo:
        entry = tarfile.TarInfo(name)
        entry.mode, entry.uid, entry.gid, entry.mtime = mode, owner, owner, source_time()
        return entry


@contextlib.contextmanager
def write_tar(stream: IO[bytes] | gzip.GzipFile) -> Iterator[Tar]:
    with tarfile.open(fileobj=stream, mode="w") as tar:
        yield Tar(tar)


@contextlib.contextmanager
def write_gzip(file: Path) -> Iterator[gzip.GzipFile]:
    with file.open("wb") as raw, gzip.GzipFile("", "wb", compresslevel=6, fileobj=raw, mtime=0) as stream:
        yield stream
