"""Clusters for the tests."""

from collections.abc import Callable, Iterator, Mapping

import pytest

from rmqcluster.client.servers import Servers
from tests.support.clusters.cluster import Cluster
from tests.support.clusters.quorum_site import Site, new_site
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
def site(formed: Cluster) -> Iterator[Site]:
    """A vhost of `formed` whose default is quorum."""
    formed.heal()
    with new_site(formed) as made:
        yield made


@pytest.fixture
def adapting_site(site: Site) -> Site:
    """Like `site`, on a RabbitMQ whose quorum queues can stand in for priority queues and delay queues."""
    if site.is_older("4.3"):
        pytest.skip("this needs RabbitMQ 4.3")
    return site


@pytest.fixture
def servers(formed: Cluster) -> Servers:
    """All members of `formed`, with an application's account."""
    formed.heal()
    return formed.servers(user="app1", secret="application")
