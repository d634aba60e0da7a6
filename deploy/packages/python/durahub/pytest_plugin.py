"""The fixture `durahub` and the marker `durahub`. pytest loads this module by itself."""

from collections.abc import Iterator
from typing import Any

import pytest

from durahub._program import DurahubError
from durahub._server import Server

_SERVER = pytest.StashKey[Server]()


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line(
        "markers",
        "durahub(skip_time=False, pause_schedules=False, **settings): options of the fixture durahub. skip_time moves the "
        "clock to the next timer whenever no work can run, or with 'while_waiting' only while a client waits for an end. "
        "With pause_schedules, the schedules of the file in the setting apply begin paused. "
        "All other names are settings of the server.",
    )


@pytest.fixture
def durahub(request: pytest.FixtureRequest) -> Iterator[Server]:
    """A Durahub server for this test: in memory, on free ports, with its own clock and an empty task hub.

    `@pytest.mark.durahub(skip_time=True)` on a test, a class or a module lets the server skip time.
    """
    settings: dict[str, Any] = {}
    # The marker that is nearest to the test comes last, so its values win.
    for node in request.node.listchain():
        for marker in (marker for marker in node.own_markers if marker.name == "durahub"):
            if marker.args:
                pytest.fail("the marker durahub takes only named arguments, such as skip_time=True", pytrace=False)
            settings.update(marker.kwargs)
    skip_time = settings.pop("skip_time", False)
    pause_schedules = settings.pop("pause_schedules", False)
    with Server(skip_time=skip_time, pause_schedules=pause_schedules, settings=settings) as server:
        request.node.stash[_SERVER] = server
        yield server


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_makereport(item: pytest.Item, call: pytest.CallInfo[None]) -> None:
    """Adds the instances and the log of the server to the report of a failed test."""
    server = item.stash.get(_SERVER, None)
    if server is None or call.when != "call" or call.excinfo is None:
        return
    try:
        instances = server.report()
    except DurahubError as error:
        instances = str(error)
    item.add_report_section("call", "durahub instances", instances)
    item.add_report_section("call", "durahub log", server.log)
