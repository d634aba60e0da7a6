"""The NuGet packages of the provider for Durable Functions and DTFx. They do not contain the program."""

import shutil
from pathlib import Path

from builders.common import PROJECT, Build, BuildError, run

PACKAGES = ("Durahub.DurableTask", "Durahub.DurableTask.AzureFunctions", "Durahub.Functions.Worker")


def build(build: Build) -> list[Path]:
    properties = PROJECT / "dotnet/Directory.Build.props"
    if f"<Version>{build.version}</Version>" not in properties.read_text():
        raise BuildError(f"{properties}: set Version to {build.version}, the version in Cargo.toml")
    folder = build.work / "nuget"
    # MSBuild reads variables as properties. On its command line, a comma or a semicolon would end the value.
    variables = {"RepositoryUrl": build.source_url, "RepositoryType": "git"} if build.source_url else {}
    run("dotnet", "pack", "dotnet", "--disable-build-servers", "--output", folder, variables=variables)
    expected = sorted(f"{name}.{build.version}.nupkg" for name in PACKAGES)
    packed = sorted(file.name for file in folder.glob("*"))
    if packed != expected:
        raise BuildError(f"`dotnet pack dotnet` has written {packed} instead of {expected}; check IsPackable of the projects")
    return [Path(shutil.move(folder / name, build.output / name)) for name in packed]
