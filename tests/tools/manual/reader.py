"""Follows the tutorial and the other pages with examples: `reader.py LANGUAGE PROGRAM CA CERTIFICATE KEY`.

It runs each `sh` block in a copy of the language's project. A `text` block is the output of the commands before it, or of the
worker if its paragraph says "worker prints". In such a block, "…" stands for any text.
"""

import contextlib
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

PROJECT = Path(__file__).resolve().parents[3]
LANGUAGE, PROGRAM, CA, CERTIFICATE, KEY = sys.argv[1:]
FOLDER = f"examples/{LANGUAGE.lower().replace('#', 'sharp')}"
PATIENCE = 300  # A first build downloads and compiles its libraries.


def blocks(page, section=None):
    """Each code block outside the tabs of the other languages, as the prose before it, its kind and its content."""
    other_tab = rf"<details[^>]*><summary>(?!{LANGUAGE}<).*?</details>"
    text = re.sub(other_tab, "", (PROJECT / "docs" / page).read_text(), flags=re.S)
    if section:
        text = text.split(f"\n## {section}\n")[1].split("\n## ")[0]
    return re.findall(r"(.*?)```(\w+)\n(.*?)```", text, re.S)


def matches(expected, printed):
    def compact(text):
        return re.sub(r"\s|\x1b\[[\d;]*m", "", text)

    return re.fullmatch(".*".join(map(re.escape, compact(expected).split("…"))), compact(printed))


def wait_for(expected, read):
    deadline = time.monotonic() + PATIENCE
    while not matches(expected, printed := read()):
        assert time.monotonic() < deadline, f"the page says:\n{expected}\nbut the output is:\n{printed}"
        time.sleep(0.1)
    return printed


def run(script):
    print(f"$ {script}", flush=True)
    streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    result = subprocess.run(["bash", "-ec", script.replace("../..", str(PROJECT))], text=True, timeout=PATIENCE, **streams)
    assert result.returncode == 0, result.stdout
    return result.stdout


def add_token(name, grant):
    printed = run(f"durahub token new {name} --grants '{grant}' 2>/dev/null")
    with open("tokens.toml", "a") as file:
        file.write(printed[printed.index("\n[[token") :])
    return re.search(r"^durahub_\S+", printed, re.M)[0]


class Terminal:
    """Runs a program that stays, with all its child processes."""

    def __init__(self, command):
        self.command, self.process = command, None

    def start(self):
        streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE}
        self.process = subprocess.Popen(["bash", "-ec", self.command], start_new_session=True, **streams)
        os.set_blocking(self.process.stdout.fileno(), False)

    def expect(self, expected):
        """Waits until the new output matches, and returns it."""
        printed = bytearray()

        def read():
            printed.extend(self.process.stdout.read() or b"")
            assert self.process.poll() is None, f"{self.command} has ended:\n{printed.decode()}"
            return printed.decode()

        return wait_for(expected, read)

    def kill(self):
        if self.process:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self.process.pid, signal.SIGKILL)
            self.process.communicate()
            self.process = None


class Reader:
    def __init__(self, worker):
        self.server = Terminal("durahub serve --grpc-addr=127.0.0.1:0 --http-addr=127.0.0.1:0 --peer-addr=127.0.0.1:0")
        self.worker = Terminal(worker)

    def close(self):
        self.worker.kill()
        self.server.kill()

    def restart(self):
        self.close()
        self.server.start()
        banner = self.server.expect("… Learn …")
        os.environ["DURAHUB_ENDPOINT"] = re.search(r"Endpoint=([^;]+)", banner)[1]
        os.environ["REST_URL"] = re.search(r"Dashboard +(\S+)", banner)[1]
        self.worker.start()

    def restart_secured(self):
        """From now on, a program must take its task hub, its token and the CA from the environment."""
        os.environ.update(DURAHUB_TASK_HUB="shop", DURAHUB_CA_FILE=CA, DURAHUB_TOKEN=add_token("shop", "contributor@shop"))
        os.environ["ADMIN_TOKEN"] = add_token("admin", "admin@*")
        self.server.command += " --ephemeral --task-hubs=shop --auth-mode=token --auth-tokens-file=tokens.toml"
        self.server.command += f" --tls-plaintext=never --tls-cert-file='{CERTIFICATE}' --tls-key-file='{KEY}'"
        self.restart()
        self.worker.expect("… The worker is running.")
        # The reader has applied the file in the tutorial, and its rules change how the patterns behave.
        run("durahub hub apply hub.toml --task-hub shop --yes --token $ADMIN_TOKEN")

    def follow(self, page):
        assert any(kind == "text" for _, kind, _ in page), "the page shows no output"
        script = printed = ""
        for prose, kind, content in page:
            if "Now kill both" in prose:
                self.restart()
            if kind == "sh":
                script, printed = content, run(content)
            elif kind != "text":
                continue
            elif "worker prints" in prose:
                # The messages of the build tool come first.
                self.worker.expect(content.replace("The worker is running.", "… The worker is running."))
            elif script.startswith("durahub instance get"):
                # A person types more slowly than a worker reports its result.
                wait_for(content, lambda script=script: run(script))
            else:
                assert matches(f"…{content}", printed), f"the page says:\n{content}\nbut the output is:\n{printed}"

    def decide_after_a_reminder(self):
        """The page on approvals promises that its loop loses no event, but a reader cannot wait for a day."""
        run("""durahub instance start review --id late --input '"it"'""")
        self.worker.expect("Mail: Please review it")
        wait_for("… Waiting for a timer …", lambda: run("durahub instance get late"))
        run("durahub time advance 25h --token $ADMIN_TOKEN")
        self.worker.expect("Mail: Please review it")
        run("durahub instance raise late decision --input false")
        wait_for('… Output "rejected"', lambda: run("durahub instance get late"))

    def undo_a_shipped_order(self):
        steps = [{"name": name, "status": "completed", "input": {}} for name in ("charge", "ship")]
        order = json.dumps({"isTruncated": False, "wasRepaired": False, "steps": steps})
        run(f"durahub instance start undo_order --id shipped --input '{order}'")
        wait_for("… Failed … the item may have shipped …", lambda: run("durahub instance get shipped"))

    def leave_an_unknown_name_to_other_workers(self):
        run("durahub instance start of_another_service --id foreign")
        wait_for("… Pending … No connected worker handles this name …", lambda: run("durahub instance get foreign"))


def break_a_typescript_test():
    """The kit cannot know that a test of Vitest has failed, so the project itself must print the report and the log."""
    file = Path("src/order.ts")
    original = file.read_text()
    file.write_text(original.replace("3 * DAY_IN_SECONDS", "DAY_IN_SECONDS"))
    printed = run("! npm test")
    file.write_text(original)
    assert matches("… Instances of Durahub: … order … Log of Durahub: … the clock has moved …", printed), printed


def enter_copy_of_project(work):
    built = shutil.ignore_patterns(*(PROJECT / FOLDER / ".gitignore").read_text().replace("/", "").split())
    os.chdir(shutil.copytree(PROJECT / FOLDER, work / "orders", ignore=built))
    if LANGUAGE == "Go":
        Path("go.mod").write_text(Path("go.mod").read_text().replace("../..", str(PROJECT)))
    # The packages compress a program without the names of its functions much faster.
    run(f"strip -o '{work}/durahub' '{PROGRAM}'")
    for name in [name for name in os.environ if name.startswith("DURAHUB_")]:
        del os.environ[name]
    os.environ["PATH"] = f"{work}:{work}/orders/.venv/bin:{os.environ['PATH']}"
    os.environ["no_proxy"] = f"localhost,127.0.0.1,{os.getenv('no_proxy', '')}"
    # NuGet never replaces a version that it has unpacked, and the compiler's server would outlive the test.
    os.environ.update(NUGET_PACKAGES=f"{work}/nuget", UseSharedCompilation="false", PYTHONUNBUFFERED="1", NO_COLOR="1")
    os.environ["PIP_CONSTRAINT"] = str(PROJECT / "tests/tools/sdk/python/requirements.txt")


def main():
    # The caller kills this process after 600 s, which would leave the server and the worker running.
    signal.signal(signal.SIGALRM, signal.default_int_handler)
    signal.alarm(570)
    (_, _, first_commands), *tutorial = blocks("tutorial.md")
    change_folder, *set_up, start_worker = first_commands.splitlines()
    assert change_folder == f"cd {FOLDER}"
    with tempfile.TemporaryDirectory(prefix="durahub-manual-") as work, contextlib.closing(Reader(start_worker)) as reader:
        enter_copy_of_project(Path(work))
        run("\n".join(set_up))
        reader.restart()
        reader.follow(tutorial)
        if LANGUAGE == "TypeScript":
            break_a_typescript_test()

        reader.restart_secured()
        for pattern in ("fan-out", "child", "retry", "approval", "saga", "monitor", "subscription", "entity"):
            if (pattern, LANGUAGE) not in (("entity", "Java"), ("entity", "Go")):
                reader.follow(blocks(f"patterns/{pattern}.md"))
        reader.decide_after_a_reminder()
        reader.follow(blocks("schedules.md", "Read the planned time"))
        reader.undo_a_shipped_order()
        if LANGUAGE in ("Java", "Go"):
            reader.leave_an_unknown_name_to_other_workers()
        reader.follow(blocks("clients.md"))


main()
