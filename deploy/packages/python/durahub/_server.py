"""A server for tests. The SDK is imported only on demand, because pytest loads this module in every run."""

from __future__ import annotations

import contextlib
import functools
import json
import os
import re
import subprocess
import threading
import warnings
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor, wait
from datetime import datetime, timedelta
from typing import IO, TYPE_CHECKING, Any, Literal, TypedDict

from durahub._program import DurahubError, program_path

if TYPE_CHECKING:
    from durabletask.azuremanaged.client import DurableTaskSchedulerClient
    from durabletask.azuremanaged.worker import DurableTaskSchedulerWorker

Setting = str | int | float | bool | timedelta | os.PathLike[str] | Sequence[str]
Functions = Iterable[Callable[..., Any]] | Mapping[str, Callable[..., Any]]

_START_SECONDS = 30
# Number of the active instances that a report explains.
_REPORTED = 5
_DEFAULTS: dict[str, Setting] = {
    "ephemeral": True,
    "exit_when_input_closes": True,
    "grpc_addr": "127.0.0.1:0",
    "http_addr": "127.0.0.1:0",
    "peer_addr": "127.0.0.1:0",
    "log_format": "text",
}


class Connection(TypedDict):
    """The arguments of the SDK's clients and workers: `DurableTaskSchedulerClient(**connection)`."""

    host_address: str
    taskhub: str
    token_credential: None
    secure_channel: bool


class Server:
    """A server in memory on free ports, with its own clock and an empty task hub. Use it in a `with` statement.

    With `skip_time`, the clock moves to the next timer whenever no work can run. With `skip_time="while_waiting"`, it moves
    only while a client waits for the end of an orchestration. With `pause_schedules`, the schedules of the file in the
    setting `apply` begin paused. `settings` has the keys of the configuration file, such as
    `{"max_payload_bytes": "4MiB"}`. `DURAHUB_*` variables have no effect on this server.

    A wait for an instance that `hold_on` holds fails at once, unless the setting `fail_waits_on_hold` is false.
    """

    def __init__(
        self,
        *,
        skip_time: bool | Literal["while_waiting"] = False,
        pause_schedules: bool = False,
        settings: Mapping[str, Setting] | None = None,
    ) -> None:
        clock: dict[str, Setting] = {"skip_time": skip_time}
        if skip_time == "while_waiting":
            clock = {"skip_time_while_waiting": True}
        self._settings = {**_DEFAULTS, **clock, **(settings or {})}
        # Only an ephemeral server accepts this setting.
        self._settings.setdefault("fail_waits_on_hold", self._settings["ephemeral"])
        if pause_schedules:
            self._settings["apply_pause_schedules"] = True
        self._cleanup = contextlib.ExitStack()
        self._banner: str | None = None
        self._log_parts: list[bytes] = []

    def __enter__(self) -> Server:
        self.start()
        return self

    def __exit__(self, *error: object) -> None:
        self.stop()

    def start(self) -> None:
        """Starts the server, and waits until it is ready. After `stop`, it starts again without data."""
        if self._banner is not None:
            raise DurahubError("the server is already running; call stop() first, or create another Server")
        flags = [f"--{re.sub('[._]', '-', name)}={_text(value)}" for name, value in self._settings.items()]
        with ThreadPoolExecutor(1) as reader, contextlib.ExitStack() as cleanup:
            banner = reader.submit(_read_banner, self._spawn(flags, cleanup))
            if not wait([banner], _START_SECONDS).done:
                raise DurahubError(f"the server was not ready within {_START_SECONDS} s. Its log:\n{self.log}")
            self._banner = banner.result()
            if self._banner is None:
                cleanup.close()  # completes the log
                raise DurahubError(f"the server did not start:\n{self.log}")
            self._cleanup = cleanup.pop_all()

    def stop(self) -> None:
        """Stops the workers and clients that this object has created, and then the server."""
        try:
            self._cleanup.close()
        finally:
            self._banner = None

    @property
    def endpoint(self) -> str:
        """The URL of the gRPC port."""
        return self._from_banner(r"Endpoint=([^;]+)")

    @property
    def task_hub(self) -> str:
        """The name of the task hub: `default`, or the first name of the setting `task_hubs`."""
        return self._from_banner(r"TaskHub=([^;\s]+)")

    @property
    def connection_string(self) -> str:
        """The connection string, for an application that reads one."""
        return self._from_banner(r"(Endpoint=\S+)")

    @property
    def dashboard(self) -> str:
        """The URL of the dashboard and the REST API."""
        return self._from_banner(r"Dashboard +(\S+)")

    @property
    def connection(self) -> Connection:
        """The arguments with which a client or a worker of the SDK connects to the task hub."""
        return Connection(host_address=self.endpoint, taskhub=self.task_hub, token_credential=None, secure_channel=False)

    @property
    def log(self) -> str:
        """The log of the server. It stays readable after `stop`."""
        return b"".join(self._log_parts.copy()).decode(errors="replace")

    def client(self, **options: Any) -> DurableTaskSchedulerClient:
        """Returns a new client of the SDK. `options` are further arguments of its constructor."""
        with _sdk_needed():
            from durabletask.azuremanaged.client import DurableTaskSchedulerClient
        client = DurableTaskSchedulerClient(**self.connection, **options)
        self._cleanup.callback(client.close)
        return client

    def worker(
        self,
        *,
        orchestrators: Functions = (),
        activities: Functions = (),
        entities: Iterable[Callable[..., Any]] = (),
        **options: Any,
    ) -> DurableTaskSchedulerWorker:
        """Starts a worker of the SDK. `options` are further arguments of its constructor.

        `orchestrators` and `activities` are lists of functions, or map names to functions: `{"charge": Mock()}`.
        """
        with _sdk_needed():
            from durabletask.azuremanaged.worker import DurableTaskSchedulerWorker
        worker = DurableTaskSchedulerWorker(**self.connection, **options)
        for orchestrator in _with_names("orchestrators", orchestrators):
            worker.add_orchestrator(orchestrator)
        for activity in _with_names("activities", activities):
            worker.add_activity(activity)
        for entity in entities:
            worker.add_entity(entity)
        self._cleanup.enter_context(worker)
        worker.start()  # type: ignore[no-untyped-call]
        return worker

    def advance(self, duration: timedelta | str) -> datetime:
        """Moves the clock forward, and runs the timers on the way. `duration` may be a text such as "2d".

        Returns the new time of the server.
        """
        answer = json.loads(self.run("time", "advance", "--output=json", "--", _text(duration)))
        if answer["warning"]:
            warnings.warn(answer["warning"], stacklevel=2)
        return datetime.fromisoformat(answer["now"].replace("Z", "+00:00"))

    def now(self) -> datetime:
        """Returns the time of the server, after the running work is done."""
        return self.advance("0s")

    def report(self) -> str:
        """Returns the list of the instances. For the first active ones, it adds what they wait for, and their steps."""
        parts = [self.run("instance", "list")]
        active = self.run("instance", "list", "status:pending,running,suspended", f"--limit={_REPORTED}", "--output=json")
        for instance in json.loads(active)["instances"]:
            parts += [self.run("instance", command, "--", instance["instanceId"]) for command in ("get", "steps")]
        return "\n".join(parts)

    def run(self, *arguments: str) -> str:
        """Runs a command of the program for this server, such as `run("instance", "list")`. Returns its output."""
        environment = {**_environment(), "DURAHUB_ENDPOINT": self.connection_string}
        command = [str(program_path()), *arguments]
        result = subprocess.run(command, env=environment, stdin=subprocess.DEVNULL, capture_output=True, encoding="utf-8")
        if result.returncode != 0:
            raise DurahubError(f"durahub {' '.join(arguments)} ended with code {result.returncode}:\n{result.stderr}")
        return result.stdout

    def _spawn(self, flags: list[str], cleanup: contextlib.ExitStack) -> IO[bytes]:
        """Runs the server, collects its log, and returns its output. Its input closes if the test process is killed."""
        command, pipe = [str(program_path()), "serve", *flags], subprocess.PIPE
        # In its own session, the server does not get the signals of the terminal, which would end it too early.
        process = subprocess.Popen(
            command,
            stdin=pipe,
            stdout=pipe,
            stderr=pipe,
            env=_environment(),
            start_new_session=True,
            creationflags=getattr(subprocess, "CREATE_NEW_PROCESS_GROUP", 0),  # the same on Windows
        )
        cleanup.enter_context(process)
        assert process.stdout is not None and process.stderr is not None
        self._log_parts = []
        collector = threading.Thread(target=self._collect_log, args=[process.stderr.fileno()], daemon=True)
        collector.start()
        cleanup.callback(collector.join)
        cleanup.callback(process.kill)
        return process.stdout

    def _collect_log(self, pipe: int) -> None:
        # A buffered read would hold a lock that Python needs at its exit.
        while part := os.read(pipe, 1 << 16):
            self._log_parts.append(part)

    def _from_banner(self, pattern: str) -> str:
        if self._banner is None:
            raise DurahubError("the server is not running; use it in a `with` statement, or call start()")
        found = re.search(pattern, self._banner)
        if found is None:
            raise DurahubError(f"the server does not offer this address; check its settings:\n{self._banner}")
        return found[1]


def _read_banner(output: IO[bytes]) -> str | None:
    """Reads the text that a server prints when it is ready, up to the empty line behind the addresses."""
    banner = ""
    for line in output:
        if line.isspace() and "Endpoint=" in banner:
            # The server does not listen on ::1, which `localhost` may mean.
            return banner.replace("//localhost:", "//127.0.0.1:")
        banner += line.decode()
    return None


@contextlib.contextmanager
def _sdk_needed() -> Iterator[None]:
    try:
        yield
    except ModuleNotFoundError as error:
        raise DurahubError("the Durable Task SDK is missing; run `pip install durabletask-azuremanaged`") from error


def _with_names(argument: str, functions: Functions) -> Iterator[Callable[..., Any]]:
    """The SDK takes the name of a step from its function."""
    if isinstance(functions, Mapping):
        yield from (_renamed(function, name) for name, function in functions.items())
        return
    for function in functions:
        if not hasattr(function, "__name__"):
            raise TypeError(f'{argument}: {function!r} has no name; pass a map, such as {argument}={{"charge": mock}}')
        yield function


def _renamed(function: Callable[..., Any], name: str) -> Callable[..., Any]:
    # The SDK reads the type of the input from the annotations, which `wraps` keeps.
    @functools.wraps(function)
    def copy(*arguments: Any) -> Any:
        return function(*arguments)

    copy.__name__ = name
    return copy


def _environment() -> dict[str, str]:
    """The variables of this process, without those that configure another server."""
    return {name: value for name, value in os.environ.items() if not name.startswith(("DURAHUB_", "DTS_"))}


def _text(value: Setting) -> str:
    """A value as the command line needs it."""
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, timedelta):
        if value < timedelta(0):
            raise ValueError(f"a duration must be 0 or more, but it is {value.total_seconds()} s")
        return f"{round(value / timedelta(milliseconds=1))}ms"
    if isinstance(value, Sequence) and not isinstance(value, str):
        return ",".join(value)
    return str(value)
