"""Rows K: brokers whose management API is not where rmqcluster would ask."""

from collections.abc import Iterator

import pytest

from tests.support.clusters.cluster import Cluster
from tests.support.clusters.scene import publish, take

OPERATORS = {
    1: ("management.path_prefix = /mq\n", "[rabbitmq_management].\n"),
    2: ("", "[].\n"),
    3: (
        "auth_backends.1 = http\nauth_http.user_path = http://127.0.0.1:1/user\n",
        "[rabbitmq_management,rabbitmq_auth_backend_http].\n",
    ),
}


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    made = Cluster()
    try:
        yield made
    finally:
        made.close()


def test_k10_a_cluster_forms_without_the_management_api(cluster: Cluster) -> None:
    """Another path, no plugin, accounts that are kept elsewhere: founded, provisioned and in use all the same."""
    cluster.redis_start()
    for number, (configuration, plugins) in OPERATORS.items():
        home = cluster.demo.node_directory(number)
        (home / "conf.d").mkdir(parents=True, exist_ok=True)
        (home / "conf.d" / "60-operator.conf").write_text(configuration)
        (home / "plugins").write_text(plugins)
        cluster.start(number, extra={"RABBITMQ_ENABLED_PLUGINS_FILE": str(home / "plugins")})
    cluster.await_members(provisioned=False)  # what it asks for that is what is missing here
    publish(cluster, 1, b"one")
    assert take(cluster, 2, 1) == [b"one"]
