"""Row K: what an operator's configuration, or his hand, puts into a founding before it is committed."""

import json
from collections.abc import Iterator

import pika
import pytest

from rmqcluster.deploy.demo import layout
from tests.support.clusters.cluster import Cluster
from tests.support.common import never, wait_until

EVE = pika.PlainCredentials("eve", "eves-password")
USER = """\
default_user = eve
default_pass = eves-password
default_vhost = /
default_user_tags.administrator = true
default_permissions.configure = .*
default_permissions.read = .*
default_permissions.write = .*
"""
EVES_RIGHTS = {"user": "eve", "vhost": "/", "configure": ".*", "write": ".*", "read": ".*"}
EVES = {
    "vhosts": [{"name": "/"}],
    "users": [{"name": "eve", "password": "eves-password", "tags": "administrator"}],
    "permissions": [EVES_RIGHTS],
}


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    made = Cluster()
    yield made
    made.close()


@pytest.mark.proves("S11")
def test_k3_the_operators_files_let_nobody_in_before_the_commit(cluster: Cluster) -> None:
    """Definitions in rabbitmq.conf and an account in conf.d, which sorts last: no client gets into the founding broker,
    each setting is reported once with its place, and the cluster that is committed does not know the account."""
    definitions = layout.write(cluster.demo.directory / "eve.json", json.dumps(EVES), cluster.owner)
    with (cluster.demo.directory / "rabbitmq.conf").open("a") as file:
        file.write(f"load_definitions = {definitions}\n")
    for number in cluster.numbers:
        directory = layout.make_directory(cluster.demo.node_directory(number) / "conf.d", cluster.owner)
        layout.write(directory / "99-user.conf", USER, cluster.owner)
    founder = _lone_founder(cluster)
    never(lambda: _gets_in(cluster, founder), 10, "a client was let into a founding that is not committed")
    told = [line for line in cluster.log(founder, 5000) if "99-user.conf line 1: default_user is not used" in line]
    assert len(told) == 1
    assert cluster.logged(founder, "load_definitions is not used")
    cluster.start(*(number for number in cluster.numbers if number != founder))
    cluster.await_members(seconds=120)
    cluster.assert_one()
    assert not _gets_in(cluster, founder)


def test_k3_advanced_config_is_refused(cluster: Cluster) -> None:
    """It beats every other file: exit 78 with file, line, key and what to do instead; nothing was started."""
    terms = '[{rabbit, [\n  {default_user, <<"eve">>}]}].\n'
    file = layout.write(cluster.demo.directory / "beats.config", terms, cluster.owner)
    cluster.start(1, extra={"RABBITMQ_ADVANCED_CONFIG_FILE": str(file)})
    assert cluster.exit_code(1) == 78
    assert cluster.logged(1, f"{file} line 2: rabbit.default_user is refused")
    assert cluster.marker(1) is None


@pytest.mark.release
def test_k3_an_account_that_somebody_made_ends_the_founding(cluster: Cluster) -> None:
    """Somebody types `add_user` on the founding broker: it is ended with words before anything is committed, and the
    next founding, without him, is the cluster."""
    founder = _lone_founder(cluster)
    cluster.ctl(founder, "add_user", "eve", "eves-password")
    wait_until(lambda: cluster.logged(founder, "what no founding creates (account eve)"), 60, "the founding is ended")
    cluster.start(*(number for number in cluster.numbers if number != founder))
    cluster.await_members(seconds=120)
    cluster.assert_one()
    assert "eve" not in cluster.ctl(founder, "list_users")


def test_k7_two_prefixes_never_share_a_broker_cluster(cluster: Cluster) -> None:
    """The operator's files name a member of another prefix for discovery: two blank nodes found a cluster of their own
    and list nobody of the first, which stays as it was."""
    cluster.redis_start()
    cluster.start(1, extra={"RMQCLUSTER_SIZE": "1"})
    cluster.await_members(1, seconds=120)
    nodes = "".join(f"cluster_formation.classic_config.nodes.{n} = {cluster.name(n)}\n" for n in cluster.numbers)
    for number in (2, 3):
        directory = layout.make_directory(cluster.demo.node_directory(number) / "conf.d", cluster.owner)
        text = f"cluster_formation.peer_discovery_backend = classic_config\n{nodes}"
        layout.write(directory / "99-nodes.conf", text, cluster.owner)
    cluster.start(2, 3, extra={"RMQCLUSTER_PREFIX": "other"})
    cluster.await_members(2, 3, seconds=120)
    assert cluster.member_names(1) == {cluster.name(1)}
    assert cluster.member_names(2) == cluster.member_names(3) == {cluster.name(2), cluster.name(3)}
    ids = [(cluster.marker(number) or {})["cluster_id"] for number in cluster.numbers]
    assert ids[0] != ids[1] == ids[2]


def _lone_founder(cluster: Cluster) -> int:
    """The number of a founder whose broker is up and whose company was killed: nothing can be committed."""
    cluster.redis_start()
    cluster.start(1, 2)
    founder = wait_until(lambda: next((n for n in (1, 2) if cluster.has_broker(n)), 0), 60, "somebody founds")
    cluster.kill(3 - founder)
    wait_until(lambda: cluster.amqp_is_open(founder), 90, "the founder is up")
    return founder


def _gets_in(cluster: Cluster, number: int) -> bool:
    """Is a message of Eve's confirmed?"""
    port = cluster.demo.node(number).amqp_port
    try:
        with pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", port, "/", EVE)) as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            queue = channel.queue_declare("", exclusive=True).method.queue
            channel.basic_publish("", queue, b"lost", mandatory=True)
    except (pika.exceptions.AMQPError, OSError):
        return False
    return True
