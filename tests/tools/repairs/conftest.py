"""The fixtures of these tests. `DURAHUB` names the binary."""

from contextlib import ExitStack

import pytest

pytest.register_assert_rewrite("rig")

from rig import Hub  # noqa: E402


@pytest.fixture
def hub(tmp_path, monkeypatch):
    monkeypatch.setenv("BUG", str(tmp_path / "bug"))
    with ExitStack() as cleanup:
        yield Hub(cleanup)


@pytest.fixture(params=["python", "javascript"])
def sdk(request, hub):
    """Runs a test once with the orchestrators of each SDK."""
    hub.sdk = request.param
    return request.param
