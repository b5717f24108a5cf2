"""The targets that destroy. The last test removes the stack, so this module's name has to sort last."""

import re

import pytest

from tests.support.common import wait_until
from tests.support.swarm.stack import (
    NAME,
    REDIS,
    Stack,
)

GONE_SECONDS = 9.0

pytestmark = [pytest.mark.timeout(900), pytest.mark.xdist_group("one-host")]


def test_what_destroys_asks_first(stack: Stack) -> None:
    """Without YES=1 a no, or no answer, changes nothing; `clean` takes nothing but the stack's name."""
    for target in ("down", "restart", "rabbitmq-purge", "redis-flush", "redis-clear-cluster", "postgres-drop-db"):
        assert "Continue?" in stack.fails(target, YES="", said="n\n"), target
        assert "Continue?" in stack.fails(target, YES=""), target
    assert "Nothing was changed" in stack.fails("clean", said="yes\n")
    assert stack.is_whole()


def test_what_empties_empties(stack: Stack) -> None:
    """Purge, clear, make and drop a database, restart: each does what it says, and the cluster is whole afterwards."""
    assert re.search(r"/fog tasks\.normal: purged", stack.make("rabbitmq-purge"))
    assert "cleared: members" in stack.make("redis-clear-cluster")
    assert "is created" in stack.make("postgres-create-db", DB="second")
    assert "already exists" in stack.fails("postgres-create-db", DB="second")
    assert "is deleted" in stack.make("postgres-drop-db", DB="second")
    stack.await_whole()
    assert "rabbitmq3: healthy" in stack.make("restart")


@pytest.mark.smoke
def test_down_keeps_the_data_and_clean_takes_it(stack: Stack) -> None:
    """After `down` the same cluster comes up with its data; after `clean` there is no volume, secret or config left."""
    host = stack.swarm.manager
    identity = stack.status()["cluster_id"]
    visitor = ["--name", "visitor", "--network", "fog-network", "--entrypoint", "sleep"]
    image = host.docker("inspect", "--format", "{{.Image}}", stack.container(REDIS, host))
    host.docker("run", "--detach", *visitor, image, "600")
    assert "the network stays: visitor on manager1 still attached" in stack.make("down")
    assert host.docker("ps", "--quiet", "--filter", "name=fog_") == ""
    host.docker("rm", "--force", "visitor")
    stack.make("up")
    assert stack.status()["cluster_id"] == identity

    assert "nothing of stack fog is left" in stack.make("clean", STACK=NAME)
    wait_until(lambda: host.docker("ps", "--all", "--quiet") == "", GONE_SECONDS, "no container is left")
    assert "is not deployed" in stack.make("down")
    for kind in ("volume", "secret", "config"):
        left = host.docker(kind, "ls", "--filter", f"label=com.docker.stack.namespace={NAME}", "--quiet")
        assert left == "", kind
