"""The shipped queues of tasks dead-letter at least once, and results are copied only for a subscriber."""

from dataclasses import replace
from functools import partial

import pytest

from rmqcluster.broker.admin.provision import Provisioner
from rmqcluster.broker.conf.operator_files import provisioned
from rmqcluster.broker.definitions.policy_resolver import possible_definitions
from tests.broker.admin.mock_broker import Broker
from tests.support.builders.broker_given import DEFINITIONS, SETTINGS

NO_COPIES = replace(SETTINGS, copy_results=False)
AT_LEAST_ONCE, REJECT = {"dead-letter-strategy": "at-least-once"}, {"overflow": "reject-publish"}


def effect(policies, name, version="4.2.5"):
    [definition] = possible_definitions({"vhost": "/fog", "name": name, "type": "quorum"}, policies, version)
    return definition


def copy_keys(bindings):
    return {row["routing_key"] for row in bindings if ".copy." in row["routing_key"]}


@pytest.mark.parametrize(("version", "general"), [("4.2.5", {}), ("4.3.6", {"consumer-disconnected-timeout": 1000})])
def test_a_new_cluster_loses_neither_dead_letters_nor_results(version, general):
    made = provisioned(NO_COPIES, version, DEFINITIONS)
    effects = [effect(made["policies"], name, version) for name in ("tasks.large.low", "results.failed", "tasks.mine")]
    assert effects == [general | AT_LEAST_ONCE, general | REJECT, general]
    assert (made["queues"], copy_keys(made["bindings"])) == (DEFINITIONS["queues"], set())
    assert provisioned(NO_COPIES, version, made) == made


def test_queues_that_get_copies_never_refuse_them():
    """That would refuse the result itself."""
    made = provisioned(SETTINGS, "4.2.5", DEFINITIONS)
    assert [effect(made["policies"], name) for name in ("tasks.normal", "results.success")] == [AT_LEAST_ONCE, {}]
    assert copy_keys(made["bindings"]) == {"results.copy.success.#", "results.copy.failed.#"}


def test_a_queue_that_the_operator_has_changed_or_left_out_gets_nothing():
    queues = [row | {"arguments": {"x-queue-type": "quorum"}} for row in DEFINITIONS["queues"]]
    assert "policies" not in provisioned(NO_COPIES, "4.2.5", DEFINITIONS | {"queues": queues})
    assert provisioned(SETTINGS, "4.2.5", None).keys() == {"parameters"}


def test_the_lease_holder_follows_the_setting_by_itself():
    broker = Broker()
    for settings, copies in ((SETTINGS, True), (NO_COPIES, False), (SETTINGS, True)):
        member = Provisioner(settings, DEFINITIONS, broker, partial(provisioned, settings, "4.2.5"))
        assert not broker.ours or member.queues().needs_provisioning
        member.provision("c1")

        assert bool(copy_keys(broker.of("bindings"))) == copies
        assert effect(broker.of("policies"), "results.success") == ({} if copies else REJECT)
        report = member.queues()
        assert (report.needs_provisioning, report.drift, report.other_leftovers) == (False, (), ())
