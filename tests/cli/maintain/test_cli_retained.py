"""What the plans of `replace`, `forget` and `recover` say about MQTT's retained messages."""

from types import SimpleNamespace

import pytest

from rmqcluster.cluster.core.model import Announcement, BrokerPhase, DiskKind, StoreView
from rmqcluster.cluster.core.queues.plugin_data import ANNOUNCED_MAX, PluginData, PluginTable
from rmqcluster.cluster.core.queues.single_copies import OnlyCopies
from rmqcluster.errors import BrokerUnavailable
from rmqcluster.operate import losses

HOLDER = "rabbit@a"
DEAD = "rabbit@c"
GONE = frozenset({DEAD})
LOST = f"retained MQTT messages that were published through {DEAD} are LOST"
MANY_TABLES = tuple(PluginTable(DEAD, f"t{number}", None, GONE) for number in range(ANNOUNCED_MAX))


def retained(node, rows):
    return PluginTable(node, "home", rows, frozenset({node}), in_mnesia=False)


@pytest.fixture(params=["inspected", "listed", "unreadable"])
def plan(request, monkeypatch):
    """For each way in which the lost queues are learnt."""

    def ask(*_, **__):
        if request.param == "unreadable":
            raise BrokerUnavailable("no majority")
        return []

    def plan_with(data):
        copies = (OnlyCopies(DEAD, 0, ()),) if request.param == "inspected" else ()
        said = Announcement(
            node=HOLDER,
            instance="i",
            disk=DiskKind.DATA,
            broker=BrokerPhase.READY,
            plugin_data=data,
            only_copies=copies,
        )
        return losses.losses(None, StoreView(lease=SimpleNamespace(node=HOLDER), announcements={HOLDER: said}), GONE)

    monkeypatch.setattr(losses, "ask_a_broker", ask)
    return plan_with


@pytest.mark.parametrize(
    ("data", "words"),
    [
        (PluginData((retained(HOLDER, 5), retained(DEAD, 2))), f"counted: 2 retained MQTT messages of home on {DEAD}."),
        (PluginData((retained(DEAD, None),), unread=GONE), "How many there are is not known"),
        (PluginData((retained(DEAD, 0),)), "How many there are is not known"),
        (PluginData((retained(HOLDER, 5),)), "How many there are is not known"),
        (PluginData((*MANY_TABLES[1:], retained(DEAD, None))), "How many there are is not known"),
        (PluginData(MANY_TABLES), "If MQTT is in use"),
        (PluginData(unread=GONE | {HOLDER}), "If MQTT is in use"),
        (None, "If MQTT is in use"),
    ],
)
def test_they_are_named_even_if_they_cannot_be_counted(plan, data, words):
    text = " ".join(plan(data).sentences)

    assert LOST in text
    assert words in text


def test_they_need_no_further_consent(plan):
    assert plan(PluginData((retained(DEAD, 2),))).dying == ()


def test_a_cluster_without_mqtt_hears_nothing_of_them(plan):
    assert "MQTT" not in " ".join(plan(PluginData(unread=GONE)).sentences)
