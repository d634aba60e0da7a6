"""Installs the packages into empty folders outside the checkout, and uses them as the manual says.

`check.py --program FILE` first builds the packages around a program. `check.py --built FOLDER` takes those of a release.
"""

import argparse
import gzip
import hashlib
import io
import json
import os
import re
import shutil
import socket
import subprocess
import sys
import tarfile
import tempfile
import time
import zipfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

HERE = Path(__file__).resolve().parent
PROJECT = HERE.parents[3]
BUILD = PROJECT / "deploy/packages/build"
VERSION = re.search(r'^version = "(.+)"$', (PROJECT / "Cargo.toml").read_text(), re.M)[1]
# If the guard of a test fails, npm must not reach a real registry.
NO_REGISTRY = {"npm_config_offline": "true", "npm_config_dry_run": "true", "npm_config_registry": "http://registry.invalid"}
IS_WINDOWS = sys.platform == "win32"
PROGRAM = "durahub.exe" if IS_WINDOWS else "durahub"
# The tests must work without a program `durahub` in PATH.
PATH = os.pathsep.join(folder for folder in os.get_exec_path() if not Path(folder, PROGRAM).exists())


def run(*command, folder=None, code=0, **variables):
    environment = {**os.environ, "PATH": PATH, "NO_COLOR": "1", **{name: str(it) for name, it in variables.items()}}
    if IS_WINDOWS and command[0] in ("npm", "npx"):
        command = (shutil.which(f"{command[0]}.cmd"), *command[1:])
    streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    result = subprocess.run(command, cwd=folder, env=environment, text=True, timeout=300, **streams)
    assert result.returncode == code, f"{command} ended with {result.returncode}:\n{result.stdout}"
    return result.stdout


def expect(text, printed):
    assert text in printed, f"{text!r} is not in:\n{printed}"


def example(page, language):
    return (PROJECT / page).read_text().split(f"```{language}\n")[1].split("```")[0]


def one(packages, pattern):
    (file,) = packages.glob(pattern)
    return file


def check_wheel(packages, folder):
    run(sys.executable, "-m", "venv", folder / "venv")
    tools = folder / "venv" / ("Scripts" if IS_WINDOWS else "bin")
    pins = PROJECT / "tests/tools/sdk/python/requirements.txt"
    run(tools / "pip", "install", "--no-compile", "--constraint", pins, f"{one(packages, '*.whl')}[testing]")
    expect(f"durahub {VERSION}", run(tools / "durahub", "--version"))
    expect(f"durahub {VERSION}", run(tools / "python", "-m", "durahub", "--version"))
    (folder / "test_trial.py").write_text(example("docs/reference/test-kits.md", "python"))
    (folder / "test_readme.py").write_text(example("deploy/packages/python/README.md", "python"))
    shutil.copy(HERE / "test_plugin.py", folder)
    printed = run(tools / "pytest", "--verbose", "--strict-markers", folder=folder, no_proxy="*")
    for file in ("test_trial", "test_readme", "test_plugin"):
        assert re.search(rf"^{file}\.py::\S+ PASSED", printed, re.M), printed


def check_wheel_platforms(packages, folder):
    """pip accepts the wheel of a static program for an old glibc, and for Alpine."""
    run(sys.executable, "-m", "venv", folder / "pip")
    for system in ("manylinux2014", "musllinux_1_2"):
        options = ["--no-deps", "--no-index", "--platform", f"{system}_{os.uname().machine}", "--target", folder / system]
        run(folder / "pip/bin/pip", "install", *options, one(packages, "*.whl"))


def check_npm(packages, folder):
    for name in ("package.json", "package-lock.json", "helper.test.mjs", "types.mts"):
        shutil.copy(HERE / name, folder)
    files = one(packages, f"durahub-npm-{VERSION}.tgz"), one(packages, f"durahub-npm-{VERSION}-*.tgz")
    run("npm", "install", "--prefer-offline", "--ignore-scripts", "--no-audit", "--no-fund", *files, folder=folder)
    # A release also depends on the packages of other platforms, which are not published yet.
    if "--built" not in sys.argv:
        run("npm", "ci", "--dry-run", "--offline", folder=folder)
    npx = ("npx", "--no", "--")
    expect(f"durahub {VERSION}", run(*npx, "durahub", "--version", folder=folder))
    run(*npx, "tsc", "--noEmit", "--strict", "--skipLibCheck", "--module", "nodenext", "types.mts", folder=folder)

    manual = example("docs/reference/test-kits.md", "javascript")
    (folder / "approval.test.mjs").write_text(manual)
    (folder / "readme.test.mjs").write_text(example("deploy/packages/npm/README.md", "javascript"))
    # Without a transformer, Jest reads only CommonJS.
    for_jest = re.sub(r"import (.+) from (.+);", r"const \1 = require(\2);", re.sub(r'.*"vitest";\n', "", manual))
    (folder / "approval.test.js").write_text(for_jest)
    expect("Test Files  3 passed (3)", run(*npx, "vitest", "run", ".test.mjs", folder=folder, no_proxy="*"))
    printed = run(*npx, "jest", "--no-cache", "approval.test.js", folder=folder, no_proxy="*")
    expect("2 passed, 2 total", printed)
    assert "did not exit" not in printed, printed

    manifest = one(folder, "node_modules/@durahub/*/package.json")
    manifest.write_text(json.dumps({**json.loads(manifest.read_text()), "version": "0.0.1"}))
    expect("has version 0.0.1", run(*npx, "durahub", folder=folder, code=1))
    shutil.rmtree(manifest.parent)
    expect("do not use --omit=optional", run(*npx, "durahub", folder=folder, code=1))


def is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def check_dotnet(packages, folder):
    project, feed = shutil.copytree(HERE / "dotnet", folder / "project"), folder / "feed"
    (project / "TrialTests.cs").write_text(example("docs/reference/test-kits.md", "csharp"))
    # A release also depends on the programs of other platforms, which are not published yet. Empty packages replace them.
    feed.mkdir()
    for runtime in ("linux-x64", "linux-arm64", "osx-x64", "osx-arm64", "win-x64"):
        name = f"Durahub.Program.{runtime}"
        with zipfile.ZipFile(feed / f"{name}.{VERSION}.nupkg", "w") as empty:
            metadata = f"<id>{name}</id><version>{VERSION}</version>"
            empty.writestr(f"{name}.nuspec", f"<package><metadata>{metadata}</metadata></package>")
    for package in packages.glob("*.nupkg"):
        shutil.copy(package, feed)
    # NuGet never replaces a version that it has unpacked.
    variables = {"NUGET_PACKAGES": folder / "cache", "RestoreAdditionalProjectSources": feed, "DurahubVersion": VERSION}
    run("dotnet", "build", "--disable-build-servers", "--output", "bin", folder=project, **variables)

    test = ("dotnet", "test", project / "bin/Shop.Tests.dll", "--filter")
    printed = run(*test, "TrialTests|RetryTests|HoldTests", folder=project, no_proxy="127.0.0.1", DURAHUB_PARTITIONS="wrong")
    assert re.search(r"Passed: +3,", printed), printed
    print(printed.strip().splitlines()[-1])

    one(project, f"bin/runtimes/*/native/{PROGRAM}").chmod(0o644)
    run(*test, "KilledTests", folder=project, code=1, PORT_FILE=folder / "port")
    deadline = time.monotonic() + 30
    while is_listening(int((folder / "port").read_text())):
        assert time.monotonic() < deadline, "the server still runs"
        time.sleep(0.05)


def check_archive(packages, folder):
    archive = one(packages, "*.tar.gz")
    expect("OK", run("shasum", "--algorithm", "256", "--check", f"{archive.name}.sha256", folder=packages))
    run("tar", "-xzf", archive, folder=folder)
    root = folder / archive.name.removesuffix(".tar.gz")
    expect(f"durahub {VERSION}", run(root / "durahub", "--version"))
    assert (root / "LICENSE").read_text() == (PROJECT / "LICENSE").read_text()
    for shell, name in {"bash": "durahub.bash", "zsh": "_durahub", "fish": "durahub.fish"}.items():
        assert (root / "completions" / name).read_text() == run(root / "durahub", "completions", shell)


def check_zip(packages, folder):
    shutil.unpack_archive(one(packages, "*.zip"), folder)
    expect(f"durahub {VERSION}", run(one(folder, "*/durahub.exe"), "--version"))


def check_files_for_windows(folder):
    """Each package has the program where its test kit looks for it. Only Windows can run these packages."""
    (folder / "stand_in.c").write_text("int main(void) { return 0; }\n")
    run("x86_64-w64-mingw32-gcc", "-o", "stand_in.exe", "stand_in.c", folder=folder)
    build = (sys.executable, BUILD, "--windows", "--all-platforms", "--output", folder, "--program")
    expect("is no program for Windows", run(*build, sys.executable, code=1))
    run(*build, folder / "stand_in.exe")
    for pattern, place in {
        "*-windows-amd64.zip": f"durahub-{VERSION}-windows-amd64",
        "*-py3-none-win_amd64.whl": ".data/scripts",
        "Durahub.Program.win-x64.*.nupkg": "runtimes/win-x64/native",
    }.items():
        with zipfile.ZipFile(one(folder, pattern)) as package:
            expect(f"{place}/durahub.exe", str(package.namelist()))
    expect("package/bin/durahub.exe", run("tar", "-tf", one(folder, "*-windows-amd64.tgz")))
    expect("@durahub/win32-x64", run("tar", "-xOf", folder / f"durahub-npm-{VERSION}.tgz", "package/package.json"))


def look_up_name(command, folder, code):
    """Runs a command on a machine without a network, whose only module for names ends the process with the code 99."""
    (folder / "module.c").write_text("#include <unistd.h>\n__attribute__((constructor)) void end() { _exit(99); }\n")
    run("cc", "-shared", "-fPIC", "-o", "libnss_fatal.so.2", "module.c", folder=folder)
    (folder / "nsswitch.conf").write_text("hosts: fatal\n")
    script = 'mount --bind nsswitch.conf /etc/nsswitch.conf && LD_LIBRARY_PATH=$PWD exec "$@"'
    namespaces = ("unshare", "--user", "--map-root-user", "--mount", "--net")
    return run(*namespaces, "sh", "-c", script, "sh", *command, folder=folder, code=code)


def check_names_of_the_program(packages, folder):
    run("tar", "-xzf", one(packages, "*.tar.gz"), folder=folder)
    command = (one(folder, "*/durahub"), "health", "--endpoint", "http://localhost:1")
    expect("tcp connect error", look_up_name(command, folder, code=1))


def check_names_of_a_stand_in(folder):
    """The program of the tests is not static, so a small one calls its function for name look-ups."""
    (folder / "stand_in.rs").write_text(f"""
        #[path = "{PROJECT}/deploy/static_names/lib.rs"]
        mod names;
        fn main() {{
            if std::env::args().len() > 1 {{ names::use_only_hosts_file_and_dns() }}
            std::net::ToSocketAddrs::to_socket_addrs("localhost:1").unwrap();
        }}""")
    options = ("--edition=2024", "-Ctarget-feature=+crt-static", "--out-dir", folder)
    run("rustc", *options, folder / "stand_in.rs", folder=PROJECT)
    look_up_name(["./stand_in"], folder, code=99)
    look_up_name(["./stand_in", "without modules"], folder, code=0)


def check_image(packages, folder):
    run("tar", "-xf", one(packages, "*.oci.tar"), folder=folder)

    def digest(content):
        return f"sha256:{hashlib.sha256(content).hexdigest()}"

    def blob(descriptor):
        content = (folder / "blobs" / descriptor["digest"].replace(":", "/")).read_bytes()
        assert (digest(content), len(content)) == (descriptor["digest"], descriptor["size"])
        return content

    manifest = json.loads(blob(*json.loads((folder / "index.json").read_text())["manifests"]))
    config, layer = json.loads(blob(manifest["config"])), gzip.decompress(blob(*manifest["layers"]))
    assert config["rootfs"]["diff_ids"] == [digest(layer)]
    settings = config["config"]
    assert (settings["User"], settings["Entrypoint"], settings["Cmd"]) == ("65532:65532", ["/durahub"], ["serve"])
    assert "DURAHUB_GRPC_ADDR=0.0.0.0:8080" in settings["Env"] and "8080/tcp" in settings["ExposedPorts"]
    assert settings["Healthcheck"]["StartPeriod"] == 30 * 10**9 and settings["Healthcheck"]["Retries"] == 6
    with tarfile.open(fileobj=io.BytesIO(layer)) as tar:
        owners_and_modes = {entry.name: (entry.uid, entry.mode) for entry in tar}
        assert tar.getmember("usr/bin/durahub").linkname == "/durahub"
    for name, expected in {"durahub": (0, 0o755), "data": (65532, 0o755), "tmp": (0, 0o1777)}.items():
        assert owners_and_modes[name] == expected, name


def check_chart(packages, _folder):
    import helm_python

    def rendered(path, values):
        choices = {"config": {"auth": {"mode": "none"}, "trust_peer_network": True}}
        return helm_python.Chart.load(str(path)).render(values=values | choices, name="durahub")

    # The test builds with `--image`, which must be the only difference from the sources.
    expected = rendered(PROJECT / "deploy/helm/durahub", {"image": {"repository": "registry.test/team/durahub"}})
    assert rendered(one(packages, "durahub-chart-*.tgz"), {}) == expected
    expect(f"registry.test/team/durahub:{VERSION}", str(expected))


def build_stand_in(folder, version, *options):
    """A tiny program in place of Durahub. The program of the tests is not static, as the archive and the image need."""
    body = f'return puts(argc == 2 ? "durahub {version}" : argv[2]) < 0;'
    (folder / "stand_in.c").write_text(f"#include <stdio.h>\nint main(int argc, char **argv) {{ {body} }}\n")
    run("cc", *options, "-o", "stand_in", "stand_in.c", folder=folder)
    return folder / "stand_in"


def build_packages(program, packages, folder):
    def build(program, *kinds, output=packages, code=0):
        options = ["--program", program, "--output", output, "--image", "registry.test/team/durahub"]
        return run(sys.executable, BUILD, *options, *kinds, code=code)

    # The names of functions are a large part of a debug build, and their compression takes long.
    run("strip", "-o", folder / "durahub", program)
    build(folder / "durahub", "wheel", "npm", "dotnet-testing", "chart")
    expect("publish the files of all platforms", run(BUILD.with_name("publish"), "npm", packages, code=1, **NO_REGISTRY))
    expect("compile it again", build(build_stand_in(folder, "0.0.1"), "archive", code=1))
    if sys.platform != "linux":
        build(folder / "durahub", "archive")
        return
    for kind in ("archive", "image"):
        expect("needs a static program", build(build_stand_in(folder, VERSION), kind, code=1))
    static = build_stand_in(folder, VERSION, "-static")
    for output in (packages, folder / "again"):
        build(static, "archive", "image", "debug", output=output)
    for pattern in ("*.tar.gz", "*.oci.tar", "*.debug.gz"):
        assert one(packages, pattern).read_bytes() == one(folder / "again", pattern).read_bytes(), pattern
    build(static, "wheel", output=folder / "again")
    check_wheel_platforms(folder / "again", folder)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    source = parser.add_mutually_exclusive_group(required=True)
    source.add_argument("--program", type=Path)
    source.add_argument("--built", type=Path)
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="durahub-check-") as work:

        def step(function, *inputs):
            began, folder = time.monotonic(), Path(work, function.__name__)
            folder.mkdir()
            function(*inputs, folder)
            print(f"{function.__name__}: {time.monotonic() - began:.0f} s", flush=True)

        packages = (arguments.built or Path(work, "packages")).resolve()
        if arguments.program:
            step(build_packages, arguments.program, packages)
            step(check_chart, packages)
        step(check_zip if IS_WINDOWS else check_archive, packages)
        if sys.platform == "linux":
            step(check_image, packages)
            if arguments.built:
                step(check_names_of_the_program, packages)
                step(check_wheel_platforms, packages)
            else:
                step(check_names_of_a_stand_in)
                step(check_files_for_windows)
        step(check_dotnet, packages)
        with ThreadPoolExecutor() as pool:
            list(pool.map(step, [check_wheel, check_npm], [packages, packages]))
    print("ok")


main()
