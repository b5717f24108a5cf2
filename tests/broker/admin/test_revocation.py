"""Which connections a new password closes, and how a removed account is disabled."""

import base64
import hashlib
from dataclasses import replace

import pytest

from rmqcluster.base.config.settings import Account, Rights, Secret
from rmqcluster.broker.account import has_password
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
    [line] = revocation.warnings(
        comparison, lambda _: [["blog", "blog", "10.0.0.7:4711 -> 10.0.0.1:5672"]], removes=False
    )
    assert fate in line
    assert line.endswith("its connections: 10.0.0.7:4711 -> 10.0.0.1:5672")


def store_password(broker, password, algorithm):
    """As `rabbitmqctl change_password` does under another `password_hashing_module`."""
    if algorithm == "pbkdf2_sha256":
        stored = b"sixteen bytes!!!" + hashlib.pbkdf2_hmac("sha256", password, b"sixteen bytes!!!", 600_000)
    else:
        stored = b"salt" + hashlib.new(algorithm, b"salt" + password).digest()
    broker.get("users", name="blog").update(
        password_hash=base64.b64encode(stored).decode(), hashing_algorithm=f"rabbit_password_hashing_{algorithm}"
    )


@pytest.mark.parametrize("algorithm", ["sha256", "sha512", "md5", pytest.param("pbkdf2_sha256", marks=pytest.mark.ci)])
def test_the_same_password_under_another_salt_or_algorithm_is_no_difference(broker, algorithm):
    store_password(broker, b"first", algorithm)
    stored = dict(broker.get("users", name="blog"))
    provision(broker, WORKER, BLOG, cookie=Secret("another cookie"))
    assert broker.get("users", name="blog") == stored
    assert broker.closed == []


@pytest.mark.parametrize("algorithm", ["sha256", "sha512", "md5", pytest.param("pbkdf2_sha256", marks=pytest.mark.ci)])
def test_another_password_is_drift_under_any_algorithm(broker, algorithm):
    store_password(broker, b"set by hand", algorithm)
    assert provision(broker, WORKER, BLOG).queues().drift == ("account blog",)


def test_a_new_password_replaces_a_hash_that_cannot_be_checked(broker):
    store_password(broker, b"first", "sha384")
    provision(broker, WORKER, NEW_BLOG)
    assert has_password(broker.get("users", name="blog"), NEW_BLOG.password)
    assert broker.closed == [("blog", 0)]


READER = {"user": "reader", "vhost": "/fog", "configure": "", "write": "", "read": "^a"}
CLOSES = "the permissions of account reader in /fog change, so RabbitMQ closes its connections there: first, second"
CONNECTIONS = (("reader", "/fog", "first"), ("reader", "/fog", "second"), ("reader", "other", "elsewhere"))


def with_reader(*permissions, **sections):
    users = [{"name": "reader", "password": "secret", "tags": []}]
    return {**DEFINITIONS, "users": users, "permissions": list(permissions), **sections}


@pytest.fixture
def closing_broker():
    """A broker of a version that closes connections when permissions change."""
    made = Broker(version="4.4.2")
    Provisioner(SETTINGS, with_reader(READER), made).provision("c1")
    return made


def planned(broker, definitions, *, removes=False, connections=CONNECTIONS):
    comparison = compared(read_live(broker), DefinitionsSource(definitions), SETTINGS, lambda given: given)
    return list(revocation.warnings(comparison, lambda _: connections, removes=removes))


def test_the_plan_names_an_account_whose_permissions_are_edited(closing_broker):
    edited = with_reader(READER | {"read": ".*"})
    assert planned(closing_broker, edited) == [CLOSES]
    assert planned(closing_broker, edited, connections=CONNECTIONS[2:]) == []
    assert planned(closing_broker, with_reader(READER)) == []
    closing_broker.version = "4.4.1"
    assert planned(closing_broker, edited) == []


def test_the_plan_says_that_drifted_permissions_disconnect_only_if_corrected(closing_broker):
    closing_broker.put("permissions", **READER | {"read": ".*"})
    assert planned(closing_broker, with_reader(READER)) == [f"if the drift is corrected, {CLOSES}"]


def test_leftover_permissions_disconnect_only_if_they_are_removed(closing_broker):
    assert planned(closing_broker, with_reader()) == []
    assert planned(closing_broker, with_reader(), removes=True) == [CLOSES]


@pytest.mark.parametrize("has_record", [True, False])
def test_a_provisioning_sends_no_account_or_permission_that_is_unchanged(closing_broker, has_record):
    if not has_record:  # Every row then counts as edited.
        closing_broker.drop("global_parameters", name="rmqcluster")
    policy = {"vhost": "/fog", "name": "short", "pattern": "^none$", "definition": {"max-length": 5}}
    Provisioner(SETTINGS, with_reader(READER, policies=[policy]), closing_broker).provision("c1")
    assert (closing_broker.imported, closing_broker.closed) == (["policy /fog short"], [])
