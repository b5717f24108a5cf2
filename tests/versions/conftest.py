"""The clusters of `tests/integration`, with their logs shown on a failure."""

from tests.support.clusters.shared import pytest_runtest_makereport  # noqa: F401 - a hook
