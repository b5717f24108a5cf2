"""A stack whose secrets are rotated, and a command that is killed on the way."""

from pathlib import Path

import pytest

from rmqcluster.cli.swarm import changes as swarm_changes
from rmqcluster.cli.swarm import rotate as swarm_rotate
from rmqcluster.deploy.swarm.deploy import credentials

ENV, PREVIOUS, CA = Path(".env"), Path(".previous.env"), Path("tls/fog/ca.pem")


class Killed(BaseException):
    pass


@pytest.fixture
def stack(running, monkeypatch):
    monkeypatch.setattr(swarm_rotate, "place", swarm_changes.place)
    monkeypatch.setattr(credentials, "add_to_redis", lambda *_: running.changes.append("teach redis"))
    monkeypatch.setattr(credentials, "set_in_postgres", lambda *_: running.changes.append("teach postgres"))
    return running


@pytest.fixture
def with_tls(swarm, monkeypatch):
    monkeypatch.setenv("TLS", "1")


@pytest.fixture
def killed(stack, run, monkeypatch):
    """Runs a command until it calls that function."""

    def die(*_):
        raise Killed

    def at(owner, function, *arguments):
        with monkeypatch.context() as patch:
            patch.setattr(owner, function, die)
            with pytest.raises(Killed):
                run(*arguments)
        stack.changes.clear()

    return at
