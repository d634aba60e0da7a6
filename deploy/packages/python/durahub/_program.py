"""Finds the program that was installed with this package."""

import functools
import importlib.metadata
import sys
from pathlib import Path


class DurahubError(RuntimeError):
    """The program is missing, a server did not start, or a command failed."""


@functools.cache
def program_path() -> Path:
    """Returns the path of the program `durahub` of this package. PATH is not searched: it may have another version."""
    name = "durahub.exe" if sys.platform == "win32" else "durahub"
    # `pip install --target FOLDER` moves the program to FOLDER/bin, and does not correct the list of installed files.
    places = [Path(__file__).parent.parent / "bin" / name]
    for package in importlib.metadata.distributions(name="durahub"):
        places += [Path(str(file.locate())) for file in package.files or [] if file.name == name]
    for place in places:
        if place.is_file():
            return place.resolve()
    raise DurahubError("the program durahub is missing in its Python package; install the package again")
