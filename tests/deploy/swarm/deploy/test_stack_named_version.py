"""On Swarm, a first `up` takes a RabbitMQ that lacks protections only if `.env` names it."""

# ruff: noqa: F811 - fixtures
import pytest

from rmqcluster.deploy.swarm.engine import volume_files
from rmqcluster.deploy.swarm.images import image_facts
from rmqcluster.errors import OperationRefused
from tests.deploy.swarm.deploy import rollout_rig
from tests.deploy.swarm.deploy.rollout_rig import Operator, swarm  # noqa: F401 - a fixture
from tests.deploy.swarm.stack_places import GIVEN, made


@pytest.fixture
def on_4_0(swarm, tmp_path, monkeypatch):
    """The versions on the members' volumes are unknown, as they are for volumes on other hosts."""
    monkeypatch.setattr(rollout_rig, "VERSION", "4.0.5")
    monkeypatch.setattr(image_facts, "last_version", lambda *_: None)
    return Operator(swarm, made(tmp_path))


def test_a_new_stack_is_refused_until_its_series_is_named(on_4_0):
    with pytest.raises(OperationRefused, match=r"set RABBITMQ_SERIES=4\.0 in \.env"):
        on_4_0.up(RABBITMQ_SERIES="4.4")
    assert on_4_0.swarm.changes == []

    assert "deploy rabbitmq1" in on_4_0.up(RABBITMQ_SERIES="4.0")
    assert on_4_0.up() == []


def test_a_stopped_stack_starts_again(on_4_0, monkeypatch):
    monkeypatch.setattr(volume_files, "read", lambda *_: GIVEN["RABBITMQ_ERLANG_COOKIE"].encode())

    assert "deploy rabbitmq1" in on_4_0.up(SINGLE_HOST="1")
