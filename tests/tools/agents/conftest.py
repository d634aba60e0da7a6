"""The fixtures of these tests."""

from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

pytest.register_assert_rewrite("tests.tools.agents.rig")

from tests.tools.agents.rig import Rig  # noqa: E402


@pytest.fixture
def rig(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Rig]:
    with ExitStack() as cleanup:
        yield Rig(cleanup, tmp_path, is_ephemeral=request.node.get_closest_marker("skips_time") is not None)
