"""The clusters of `tests/integration`, with their logs shown on a failure."""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[1] / "integration"))

from shared import pytest_runtest_makereport  # noqa: F401 - a hook
