"""The fixtures of these tests. `DURAHUB` names the binary."""

from contextlib import ExitStack

import pytest

pytest.register_assert_rewrite("rig", "hold_rig", "default_rig")

from default_rig import DefaultHub  # noqa: E402


@pytest.fixture
def cleanup():
    with ExitStack() as stack:
        yield stack


@pytest.fixture
def hub(cleanup, tmp_path):
    """A server whose clock a test can move."""
    return DefaultHub(cleanup, tmp_path, "--ephemeral")


@pytest.fixture
def stored_hub(cleanup, tmp_path):
    """A server with the data directory `data`."""
    return DefaultHub(cleanup, tmp_path, f"--data-dir={tmp_path / 'data'}")
