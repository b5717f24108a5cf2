"""A conversion that was begun before an upgrade is not continued on a RabbitMQ whose fence may not hold."""

from unittest.mock import MagicMock, create_autospec

import pytest

from rmqcluster.broker.definitions.conversion import ConversionPlan
from rmqcluster.broker.node.conversion_steps import ConversionSteps
from rmqcluster.cluster.core.model import Announcement, BrokerPhase, DiskKind, StoreView
from rmqcluster.errors import CommandFailed, OperationRefused
from rmqcluster.operate.conversion import running


@pytest.fixture(params=["4.5.0", "tanzu+nightly"])
def session(request):
    announcements = {
        node: Announcement(node=node, instance="i", disk=DiskKind.DATA, broker=BrokerPhase.READY, version=version)
        for node, version in {"rabbit@a": "4.3.6", "rabbit@b": None, "rabbit@c": request.param}.items()
    }
    upgraded = MagicMock()
    upgraded.store.snapshot.return_value = StoreView(announcements=announcements)
    return upgraded


def test_the_command_refuses(session):
    with pytest.raises(OperationRefused, match="update rmqcluster first"):
        running.carry_out(session, ConversionPlan(), print)


def test_the_lease_holder_lets_clients_in_and_leaves_it_to_the_operator(session, monkeypatch):
    steps = create_autospec(ConversionSteps, instance=True)
    steps.take_over.return_value = (["shop"], 1)
    monkeypatch.setattr(running, "steps_on", lambda *_: steps)
    monkeypatch.setattr(running, "CommandRecord", MagicMock())

    with pytest.raises(CommandFailed, match="update rmqcluster first"):
        running.finish_abandoned(session, print)

    called = [name for name, *_ in steps.method_calls if name != "renew"]
    assert called == ["is_mandated", "take_over", "give_up", "stop"]
