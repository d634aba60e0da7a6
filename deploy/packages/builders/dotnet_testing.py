"""The test kit for .NET: `Durahub.Testing`, and its dependency `Durahub.Program.RUNTIME` with the program."""

from pathlib import Path
from xml.etree import ElementTree

from builders.common import ALL_PLATFORMS, PROJECT, Build, Platform, run

FOLDER = PROJECT / "dotnet/src/Durahub.Testing"
FRAMEWORK = "net8.0"


def program_package(platform: Platform) -> str:
    return f"Durahub.Program.{platform.dotnet_runtime}"


def build(build: Build) -> list[Path]:
    compiled = build.work / "dotnet-testing"
    run("dotnet", "build", FOLDER, "--configuration", "Release", "--disable-build-servers", "--output", compiled)
    library = {compiled / f"Durahub.Testing.{suffix}": f"lib/{FRAMEWORK}/" for suffix in ("dll", "xml")}
    program = {build.program: f"runtimes/{build.platform.dotnet_runtime}/native/"}
    # NuGet has no optional dependencies, and only a release has the packages of all platforms.
    programs = [program_package(it) for it in (ALL_PLATFORMS if build.all_platforms else [build.platform])]
    return [
        pack(build, "Durahub.Testing", "A Durahub server for each test, with a clock that skips time.", library, programs),
        pack(build, program_package(build.platform), "The program of Durahub.Testing. Install that package.", program, []),
    ]


def pack(build: Build, name: str, description: str, files: dict[Path, str], dependencies: list[str]) -> Path:
    """`files` maps each file to its folder in the package."""
    add = ElementTree.SubElement
    manifest = ElementTree.Element("package")
    metadata = add(manifest, "metadata")
    texts = {"id": name, "version": build.version, "authors": "Durahub", "description": description, "readme": "README.md"}
    for tag, text in texts.items():
        add(metadata, tag).text = text
    add(metadata, "license", type="expression").text = "MIT"
    if build.source_url:
        add(metadata, "repository", type="git", url=build.source_url)
    if dependencies:
        group = add(add(metadata, "dependencies"), "group", targetFramework=FRAMEWORK)
        for dependency in dependencies:
            add(group, "dependency", id=dependency, version=f"[{build.version}]")
    content = add(manifest, "files")
    for file, folder in {**files, FOLDER.parent / "README.md": ""}.items():
        add(content, "file", src=str(file), target=folder + file.name)

    nuspec = build.work / f"{name}.nuspec"
    ElementTree.ElementTree(manifest).write(nuspec)
    run("dotnet", "pack", nuspec, "--output", build.output)
    return build.output / f"{name}.{build.version}.nupkg"
