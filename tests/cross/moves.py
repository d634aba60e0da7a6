"""Moves data folders and backups between Linux and Windows: `moves.py LINUX_PROGRAM WINDOWS_PROGRAM`. Needs Wine."""

import contextlib
import json
import os
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

LINUX, WINDOWS = [sys.argv[1]], ["wine", sys.argv[2]]
OLD_FORMATS = Path(__file__).resolve().parents[1] / "server/data_directory/formats"
ORDERS = 40
# The folders of older releases have this number.
PARTITIONS = "--partitions=3"


def run(*command):
    result = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=300)
    assert result.returncode == 0, result
    return result.stdout


@contextlib.contextmanager
def server(program, folder, end=signal.SIGKILL):
    """Yields a function that runs a command of the same program for this server."""
    flags = [PARTITIONS] + [f"--{port}-addr=127.0.0.1:0" for port in ("grpc", "http", "peer")]
    log = Path("server.log")
    with log.open("w") as output:
        process = subprocess.Popen([*program, "serve", "--data-dir", folder, *flags], stdout=output, stderr=output)
    try:
        deadline = time.monotonic() + 120
        while not (lines := [it for it in log.read_text().splitlines() if '"listening"' in it]):
            assert process.poll() is None and time.monotonic() < deadline, log.read_text()
            time.sleep(0.1)
        endpoint = json.loads(lines[0])["grpc"]
        yield lambda *words: run(*program, *words, "--endpoint", endpoint)
    finally:
        process.send_signal(end)
        code = process.wait(120)
    assert (code == 0 or end == signal.SIGKILL) and '"ERROR"' not in log.read_text(), log.read_text()


def read_instances(durahub):
    """All completed instances, and one history of each task hub."""
    instances, histories = [], []
    for hub in json.loads(durahub("hub", "list", "--output=json"))["taskHubs"]:
        options = ("--task-hub", hub["name"], "--output=json")
        found = json.loads(durahub("instance", "list", "status:completed", "--limit=1000", *options))["instances"]
        instances += found
        histories += [durahub("instance", "history", it["instanceId"], *options) for it in found[:1]]
    return instances, histories


def move(source, destination):
    with server(source, "my data ü") as durahub:
        durahub("bench", "orders", f"--instances={ORDERS}", "--keep")
        expected = read_instances(durahub)
        assert len(expected[0]) > ORDERS / 2, expected
        durahub("backup", "--to", "my backups ü")
    run(*destination, "restore", "--from", "my backups ü", "--data-dir", "restored")
    for folder in ("my data ü", "restored"):
        with server(destination, folder, end=signal.SIGINT) as durahub:
            assert read_instances(durahub) == expected, folder
            durahub("bench", "sequence", "--instances=5")


def open_old_folder(archive):
    """Windows migrates the folder of an older release to the same content as Linux."""
    contents = []
    for name, program in (("linux", LINUX), ("windows", WINDOWS)):
        os.mkdir(name)
        run("tar", "-xf", archive, "-C", name)
        with server(program, f"{name}/data") as durahub:
            contents.append(read_instances(durahub))
    assert contents[0][0] and contents[0] == contents[1], contents


def main():
    cases = [(move, LINUX, WINDOWS), (move, WINDOWS, LINUX)]
    cases += [(open_old_folder, archive) for archive in sorted(OLD_FORMATS.glob("format-*.tar.gz"))]
    for case, *arguments in cases:
        with tempfile.TemporaryDirectory() as folder, contextlib.chdir(folder):
            case(*arguments)
        print("ok", case.__name__, *arguments, flush=True)


main()
