"""Which broker a command asks, and with which account."""

from types import SimpleNamespace

import pytest

from rmqcluster.access.broker_choice import administrator, ask_a_broker, first_evaluation, preferring
from rmqcluster.base.config.load import load
from rmqcluster.broker.account import MONITOR_USER
from rmqcluster.broker.http import ManagementClient
from rmqcluster.cli.watch.doctor import _asking_once
from rmqcluster.cluster.core.model import Announcement, BrokerPhase, DiskKind, StoreView, View
from rmqcluster.errors import BrokerRefused, BrokerUnavailable, CommandFailed, ConfigurationError
from rmqcluster.operate.doctor_brokers import connection_limits
from rmqcluster.operate.losses import classic_queues
from rmqcluster.operate.queue_listing import list_queues

A, B, C = NODES = tuple(f"rabbit@{host}" for host in "abc")
COOKIE = {"RABBITMQ_ERLANG_COOKIE": "a-cookie-that-is-long-enough-for-this-test"}
ADMIN = {"MQ_ADMIN_USER": "admin", "MQ_ADMIN_PASS": "a-password-of-this-test"}


def session_with(variables):
    """On the host of B. A member's address is its name, and no request leaves the process."""
    settings = load({"RABBITMQ_NODENAME": B, **variables}, None, role="client")
    return SimpleNamespace(settings=settings, brokers={node: node for node in NODES})


def view_of(*running, master=None):
    view = View(frozenset(NODES), frozenset(running))
    ready = {"instance": "i", "disk": DiskKind.DATA, "broker": BrokerPhase.READY, "view": view}
    announcements = {node: Announcement(node=node, **ready) for node in running}
    return StoreView(members=frozenset(NODES), master=master, announcements=announcements)


@pytest.fixture
def brokers(monkeypatch):
    state = SimpleNamespace(asked=[], down=set(), refused=set())

    def get(client, _path):
        state.asked.append((client.address, client.user))
        if client.address in state.down:
            raise BrokerUnavailable(f"{client.address} is down")
        if client.user in state.refused:
            raise BrokerRefused(f"{client.user} is refused")
        return []

    monkeypatch.setattr(ManagementClient, "get", get)
    return state


@pytest.mark.parametrize(
    ("view", "without", "asked"),
    [
        (view_of(A, B, C, master=C), (), [C, A]),
        (view_of(A, B, C, master=C), (C,), [A, B]),
        (view_of(B, master=C), (), [B]),
        (None, (), [A, B, C]),
    ],
)
def test_a_read_prefers_the_master_and_does_not_use_the_administrator(brokers, view, without, asked):
    brokers.down = set(NODES)
    with pytest.raises(BrokerUnavailable, match=f"{asked[-1]} is down"):
        ask_a_broker(session_with(COOKIE | ADMIN), view, "/api/queues", 1, frozenset(without))
    assert brokers.asked == [(node, MONITOR_USER) for node in asked]


def test_a_refused_monitoring_account_is_not_replaced_by_the_administrator(brokers):
    brokers.refused = {MONITOR_USER}
    with pytest.raises(BrokerUnavailable, match="is refused"):
        ask_a_broker(session_with(COOKIE | ADMIN), None, "/api/queues", 1)
    assert set(brokers.asked) == {(node, MONITOR_USER) for node in NODES}


def test_a_listing_falls_back_to_the_monitoring_account_at_the_same_broker(brokers):
    brokers.refused = {"admin"}
    list_queues(session_with(COOKIE | ADMIN), view_of(A, C, master=C))
    assert brokers.asked[:2] == [(C, "admin"), (C, MONITOR_USER)]


@pytest.mark.parametrize(("running", "asked"), [((B, C), [B, C]), ((), [A, B, C])])
def test_the_queues_that_a_shrink_would_lose_are_not_read_with_fewer_rights(brokers, running, asked):
    brokers.refused = {"admin"}
    with pytest.raises(BrokerUnavailable, match="admin is refused"):
        classic_queues(session_with(COOKIE | ADMIN), view_of(*running), frozenset({C}))
    assert brokers.asked == [(node, "admin") for node in asked]


def test_the_administrator_logs_in_at_this_machines_broker_first(brokers):
    brokers.down = {B}
    assert administrator(session_with(ADMIN)).address == A
    assert brokers.asked == [(B, "admin"), (A, "admin")]

    brokers.down = set(NODES)
    with pytest.raises(BrokerUnavailable, match=f"no broker can be asked: {C} is down. See: rmqcluster status"):
        administrator(session_with(ADMIN))


def test_without_an_administrator_no_broker_is_asked(brokers):
    with pytest.raises(ConfigurationError, match="MQ_ADMIN_USER"):
        administrator(session_with(COOKIE))
    assert brokers.asked == []


def test_an_expression_goes_to_the_next_member_if_one_fails():
    def evaluate(node):
        if node == C:
            raise CommandFailed("it failed")
        return node

    assert preferring({A, B, C}, C, None) == [C, A, B]
    assert first_evaluation([C, A, B], evaluate, "not read") == A
    with pytest.raises(BrokerUnavailable, match="not read: it failed"):
        first_evaluation([C], evaluate, "not read")
    with pytest.raises(BrokerUnavailable, match="not read: no member serves"):
        first_evaluation([], evaluate, "not read")


def test_doctor_reads_the_limits_of_accounts_where_only_an_administrator_may(brokers):
    brokers.refused.add(MONITOR_USER)
    session = session_with(COOKIE | ADMIN)
    [finding] = connection_limits(_asking_once(session, view_of(A)), session.settings)
    assert (finding.level, brokers.asked) == ("ok", [(A, "admin")])
