"""The fixtures of these tests. `DURAHUB` names the binary."""

from contextlib import ExitStack

import pytest

pytest.register_assert_rewrite("rig", "hold_rig")

from hold_rig import HoldHub  # noqa: E402
from subscriptions import BUILDS, Workers  # noqa: E402


@pytest.fixture
def cleanup():
    with ExitStack() as stack:
        yield stack


@pytest.fixture
def hub(cleanup, tmp_path, monkeypatch):
    monkeypatch.setenv("BUG", str(tmp_path / "bug"))
    return HoldHub(cleanup)


@pytest.fixture(scope="session", params=BUILDS)
def sdk(request):
    return request.param


@pytest.fixture(scope="session")
def worker_command(sdk, tmp_path_factory):
    return BUILDS[sdk](tmp_path_factory.mktemp(sdk))


@pytest.fixture
def workers(worker_command, tmp_path, cleanup):
    """Runs a test once with the subscription of each SDK."""
    return Workers(worker_command, tmp_path, cleanup)
