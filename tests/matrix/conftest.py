"""Clusters for the failure matrix."""

import logging

import pytest

from tests.support.clusters.cluster import Cluster
from tests.support.clusters.netcluster import NetCluster
from tests.support.clusters.network import why_impossible
from tests.support.clusters.shared import pytest_runtest_makereport, shared  # noqa: F401 - the first is a hook
from tests.support.common import series_with_mnesia

logging.getLogger("pika").setLevel(logging.CRITICAL)  # every lost connection would be ten lines


@pytest.fixture
def formed(request: pytest.FixtureRequest) -> Cluster:
    """Three members, shared by the tests of one module: each leaves them as it found them."""
    return shared(request, lambda: Cluster.formed(series=_series(request)))


@pytest.fixture
def networked(request: pytest.FixtureRequest) -> NetCluster:
    """Three members and Redis on machines of their own, shared by the tests of one module."""
    reason = why_impossible()
    if reason is not None:
        pytest.skip(reason)
    return shared(request, lambda: NetCluster.formed(series=_series(request)))


def _series(request: pytest.FixtureRequest) -> str | None:
    return series_with_mnesia() if request.node.get_closest_marker("mnesia") else None
