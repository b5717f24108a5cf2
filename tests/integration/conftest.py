"""Clusters for the tests."""

from collections.abc import Callable, Iterator, Mapping

import pytest

from rmqcluster.client.servers import Servers
from tests.support.clusters.cluster import Cluster
from tests.support.clusters.shared import pytest_runtest_makereport, shared  # noqa: F401 - the first is a hook

Make = Callable[..., Cluster]


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    """Three nodes of which nothing runs yet, not even Redis."""
    made = Cluster()
    yield made
    made.close()


@pytest.fixture
def make_cluster() -> Iterator[Make]:
    """Like `cluster`, of another size, or with other settings or another RabbitMQ."""
    made: list[Cluster] = []

    def make(size: int = 3, settings: Mapping[str, str] | None = None, series: str | None = None) -> Cluster:
        made.append(Cluster(size, settings, series))
        return made[-1]

    yield make
    for one in made:
        one.close()


@pytest.fixture
def formed(request: pytest.FixtureRequest) -> Cluster:
    """Three members, shared by all tests: each leaves them as it found them."""
    return shared(request, Cluster.formed, pytest.Session)


@pytest.fixture
def servers(formed: Cluster) -> Servers:
    """All members of `formed`, with an application's account."""
    formed.heal()
    return formed.servers(user="app1", secret="application")
