"""Applications' accounts that are applied without a restart, and members that were started with others."""

import base64
import json
import zlib
from dataclasses import replace
from functools import partial

import pytest

from rmqcluster.base.config.applications import applications_in, handed, received, with_applications
from rmqcluster.base.config.settings import Secret
from rmqcluster.broker.account import password_hash
from rmqcluster.broker.admin.application_choice import as_request
from rmqcluster.broker.admin.provision import Provisioner
from rmqcluster.broker.conf.operator_files import provisioned
from rmqcluster.cluster.core.differences import MemberFiles, stamp_wanted
from rmqcluster.errors import ConfigurationError, OperationRefused
from tests.broker.admin.mock_broker import Broker
from tests.support.builders.broker_given import DEFINITIONS, SETTINGS

OLD = {"MQ_APP1_USER": "app1", "MQ_APP1_PASS": "canary-old"}
NEW = OLD | {"MQ_APP1_PASS": "canary-new", "MQ_APP2_USER": "blog", "MQ_APP2_PASS": "canary", "MQ_APP2_VHOST": "blog"}
THIRD = NEW | {"MQ_APP1_PASS": "canary-third"}


def started(broker, variables, settings=SETTINGS):
    def completing(chosen):
        return partial(provisioned, chosen, "4.2.5")

    settings = with_applications(settings, applications_in(variables))
    return Provisioner(settings, DEFINITIONS, broker, completing(settings), completing=completing)


def holder(broker, *of_members, settings=SETTINGS, are_all=True):
    """The first of these members, newly started."""
    members = [started(broker, variables, settings) for variables in of_members]
    hashes, files = zip(*(member.origin.split("-") for member in members), strict=True)
    rest, applications = zip(*(member.applications.split("-") for member in members), strict=True)
    announced = MemberFiles({*hashes}, {*files}, are_all, rest={*rest}, applications={*applications})
    members[0].members = lambda: announced
    return members[0]


def apply(member, broker, variables=None):
    request = {"name": "r", "definitions": DEFINITIONS, "quorum_vhosts": [], "agreed": []}
    broker.request = json.loads(json.dumps(request | as_request(variables and applications_in(variables))))
    return member.apply("r")


def has_password(broker, password):
    stored = broker.get("users", name="app1")["password_hash"]
    return password_hash(Secret(password), base64.b64decode(stored)[:4]) == stored


def is_content(member, broker):
    stamp = broker.ours["stamp"]
    return stamp_wanted(member.stamp, member.origin, stamp, broker.ours["covers"], member.applications) == stamp


@pytest.fixture
def broker():
    """Its members were started with OLD, and NEW was applied."""
    broker = Broker()
    member = holder(broker, OLD)
    member.provision("c1")
    apply(member, broker, NEW)
    assert has_password(broker, "canary-new")
    assert broker.get("permissions", user="blog", vhost="blog")["read"] == ".*"
    return broker


@pytest.mark.parametrize("members", [[OLD], [OLD, NEW], [NEW, OLD], [NEW]])
def test_no_lease_holder_undoes_them_or_finds_fault_with_them(broker, members):
    member = holder(broker, *members)
    broker.drop("exchanges", vhost="/fog", name="dlx")
    member.provision("c1")
    assert broker.imported == ["exchange /fog dlx"]
    assert apply(member, broker) == "0 added, 0 changed, 0 removed"

    report = member.queues()
    assert (report.drift, report.leftovers, report.other_leftovers, report.needs_provisioning) == ((), (), (), False)
    assert member.prune() == "removed nothing"
    assert has_password(broker, "canary-new")
    assert is_content(started(broker, OLD), broker)
    assert is_content(started(broker, NEW), broker)


def test_the_record_has_no_password(broker):
    assert "canary" not in json.dumps(broker.ours) + zlib.decompress(base64.b64decode(broker.ours["applied"])).decode()


def test_an_account_that_was_deleted_by_hand_is_drift_and_never_comes_back_without_a_password(broker):
    broker.drop("users", name="blog")
    member = holder(broker, OLD)
    member.provision("c1")
    assert broker.get("users", name="blog") is None
    assert member.queues().drift == ("account blog",)


def test_a_member_of_an_earlier_release_is_not_covered_and_so_provisions_nothing(broker):
    earlier = started(broker, OLD)
    stamp = broker.ours["stamp"]
    assert stamp_wanted(earlier.stamp, earlier.origin, stamp, broker.ours["covers"]) != stamp


def test_they_outlast_a_new_size_that_comes_with_the_old_accounts(broker):
    larger = replace(SETTINGS, policy=replace(SETTINGS.policy, size=5))
    member = holder(broker, OLD, settings=larger)
    assert not is_content(member, broker)
    member.provision("c1")
    assert has_password(broker, "canary-new")
    assert is_content(member, broker)


@pytest.mark.parametrize("cookie", [SETTINGS.cookie, Secret("another cookie")])
def test_members_that_all_restart_with_other_accounts_provision_those(broker, cookie):
    member = holder(broker, THIRD, settings=replace(SETTINGS, cookie=cookie))
    assert not is_content(member, broker)
    member.provision("c1")
    assert has_password(broker, "canary-third")
    assert is_content(member, broker)


def test_the_old_accounts_return_only_once_every_member_has_left_them(broker):
    holder(broker, NEW, are_all=False).provision("c1")
    holder(broker, OLD).provision("c1")
    assert has_password(broker, "canary-new")

    member = holder(broker, NEW)
    assert member.queues().needs_provisioning
    member.provision("c1")
    holder(broker, OLD).provision("c1")
    assert has_password(broker, "canary-old")


def test_members_that_differ_only_in_their_applications_take_the_wanted_ones(broker):
    member = holder(broker, THIRD, OLD)
    with pytest.raises(OperationRefused, match="differ in their settings"):
        apply(member, broker)

    apply(member, broker, OLD)
    member.provision("c1")
    assert has_password(broker, "canary-old")
    assert all(is_content(started(broker, variables), broker) for variables in (OLD, NEW, THIRD))
    assert "account blog" in member.queues().leftovers


def test_handed_variables_arrive_intact():
    variables = NEW | {"MQ_APP1_PASS": """a 'b' "c" \\n é"""}
    assert received(handed(variables | {"REDIS_PASS": "x"}, b"{\n}")) == (applications_in(variables), b"{\n}")


@pytest.mark.parametrize("text", [b"", b"[]\n", b"\xff\n", b'{"MQ_APP1_USER": 1}', b'{"MQ_APP1_PASS": "canary"}'])
def test_other_input_is_refused_without_showing_it(text):
    with pytest.raises(ConfigurationError) as refusal:
        received(text)
    assert "canary" not in str(refusal.value)
