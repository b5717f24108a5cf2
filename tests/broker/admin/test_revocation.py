"""Which connections a new password closes, and how a removed account is disabled."""

from dataclasses import replace

import pytest

from rmqcluster.base.config.settings import Account, Rights, Secret
from rmqcluster.broker.admin import revocation
from rmqcluster.broker.admin.definitions_comparison import compared, read_live
from rmqcluster.broker.admin.provision import Provisioner
from rmqcluster.broker.definitions.applied import DefinitionsSource
from rmqcluster.broker.definitions.rows import key
from rmqcluster.errors import CommandFailed
from tests.broker.admin.mock_broker import Broker
from tests.support.builders.broker_given import ADMIN, DEFINITIONS, SETTINGS, WORKER

BLOG = Account("blog", Secret("first"), Rights.APPLICATION)
NEW_BLOG = replace(BLOG, password=Secret("second"))


def provision(broker, *accounts, **settings):
    member = Provisioner(replace(SETTINGS, accounts=(ADMIN, *accounts), **settings), DEFINITIONS, broker)
    member.provision("c1")
    return member


@pytest.fixture
def broker():
    made = Broker()
    provision(made, WORKER, BLOG)
    return made


def test_a_new_password_closes_connections_but_lets_workers_finish(broker):
    for _ in range(2):
        provision(broker, replace(WORKER, password=Secret("other")), NEW_BLOG)
    assert sorted(broker.closed) == [("blog", 0), ("worker1", revocation.HANDOVER_SECONDS)]


@pytest.mark.parametrize("change", [{"connections_max": 9}, {"cookie": Secret("another cookie")}])
def test_another_change_closes_nothing(broker, change):
    provision(broker, WORKER, BLOG, **change)
    assert broker.closed == []


def test_a_password_that_changes_with_the_cookie_closes_connections(broker):
    provision(broker, WORKER, NEW_BLOG, cookie=Secret("another cookie"))
    assert broker.closed == [("blog", 0)]


def test_taking_over_an_account_closes_nothing():
    broker = Broker()
    broker.put("users", name="blog", tags=[], password_hash="AAAAAAAA", hashing_algorithm="rabbit_password_hashing_md5")
    provision(broker, BLOG)
    assert broker.closed == []


@pytest.mark.parametrize("step", ["import", "close"])
def test_an_interrupted_change_of_password_still_closes_them(broker, step):
    broker.fails_at = step
    with pytest.raises(CommandFailed):
        provision(broker, WORKER, NEW_BLOG)
    broker.fails_at = ""
    provision(broker, WORKER, NEW_BLOG)
    assert broker.closed == [("blog", 0)]


def test_a_removed_account_is_disabled_only_with_consent_and_can_come_back(broker):
    member = provision(broker, WORKER)
    assert member.queues().drift == ("account blog",)
    assert broker.get("users", name="blog")["password_hash"]
    assert broker.closed == []

    agreed = [key("logins", {"name": "blog"})]
    broker.request = {"name": "r", "definitions": DEFINITIONS, "quorum_vhosts": [], "agreed": agreed}
    assert member.apply("r") == "0 added, 0 changed, 0 removed, 1 disabled"
    assert (broker.get("users", name="blog")["password_hash"], broker.closed) == ("", [("blog", 0)])
    assert broker.get("permissions", vhost="/fog", user="blog") is None
    report = member.queues()
    assert (report.drift, report.leftovers) == ((), ("account blog",))

    provision(broker, WORKER, BLOG)
    assert broker.get("users", name="blog")["password_hash"]
    assert broker.get("permissions", vhost="/fog", user="blog")


def test_an_account_that_somebody_has_made_under_the_same_name_is_left_alone(broker):
    member = provision(broker, WORKER)
    broker.get("users", name="blog")["tags"] = []
    assert member.queues().drift == ()


@pytest.mark.parametrize(("accounts", "fate"), [((), "disables it"), ((NEW_BLOG,), "gets another password")])
def test_the_plan_lists_the_connections(broker, accounts, fate):
    settings = replace(SETTINGS, accounts=(ADMIN, WORKER, *accounts))
    comparison = compared(read_live(broker), DefinitionsSource(DEFINITIONS), settings, lambda given: given)
    [line] = revocation.warnings(comparison, lambda _: [["blog", "10.0.0.7:4711 -> 10.0.0.1:5672"]], removes=False)
    assert fate in line
    assert line.endswith("its connections: 10.0.0.7:4711 -> 10.0.0.1:5672")
