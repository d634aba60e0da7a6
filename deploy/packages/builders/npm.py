"""The npm packages: `durahub`, and its optional dependency `@durahub/OS-CPU` with the program."""

import json
import shutil
from pathlib import Path
from typing import Any

from builders.common import ALL_PLATFORMS, PROJECT, SOURCES, Build, Platform, installed_tool, run

FOLDER = SOURCES / "npm"


def install_compiler(home: Path) -> None:
    for name in ("package.json", "package-lock.json"):
        shutil.copy(FOLDER / name, home)
    run("npm", "ci", "--ignore-scripts", "--no-audit", "--no-fund", "--loglevel=error", folder=home)


def package_name(platform: Platform) -> str:
    return f"@durahub/{platform.os}-{platform.npm_cpu}"


def build(build: Build) -> list[Path]:
    return [build_main_package(build), build_program_package(build)]


def build_main_package(build: Build) -> Path:
    tools = installed_tool("typescript", (FOLDER / "package-lock.json").read_text(), install_compiler)
    folder = build.work / "npm"
    shutil.copytree(FOLDER, folder, ignore=shutil.ignore_patterns("node_modules", "dist"))
    (folder / "node_modules").symlink_to(tools / "node_modules")
    run(folder / "node_modules/.bin/tsc", folder=folder)
    manifest = json.loads((FOLDER / "package.json").read_text())
    del manifest["devDependencies"]
    # `npm ci` fails if an optional dependency does not exist. Only a release has the packages of all platforms.
    platforms = ALL_PLATFORMS if build.all_platforms else [build.platform]
    manifest["optionalDependencies"] = {package_name(platform): build.version for platform in platforms}
    return pack(build, folder, manifest, f"durahub-npm-{build.version}.tgz")


def build_program_package(build: Build) -> Path:
    platform, folder = build.platform, build.work / "npm-program"
    (folder / "bin").mkdir(parents=True)
    Path(shutil.copy(build.program, folder / "bin")).chmod(0o755)
    description = f"The program of the package durahub for {platform.os} on {platform.npm_cpu}"
    (folder / "README.md").write_text(f"# {package_name(platform)}\n\n{description}. Install `durahub` instead.\n")
    manifest = {
        "name": package_name(platform),
        "description": description,
        "license": "MIT",
        "os": [platform.os],
        "cpu": [platform.npm_cpu],
        # Yarn keeps packages in zip files by default, from which a program cannot run.
        "preferUnplugged": True,
    }
    return pack(build, folder, manifest, f"durahub-npm-{build.version}-{platform.name}.tgz")


def pack(build: Build, folder: Path, manifest: dict[str, Any], name: str) -> Path:
    manifest["version"] = build.version
    if build.source_url:
        manifest["repository"] = {"type": "git", "url": f"git+{build.source_url}"}
    (folder / "package.json").write_text(json.dumps(manifest, indent=2) + "\n")
    shutil.copy(PROJECT / "LICENSE", folder)
    run("npm", "pack", "--loglevel=warn", folder=folder)
    (packed,) = folder.glob("*.tgz")
    return Path(shutil.move(packed, build.output / name))
