"""An edit of the definitions starts no further rmqcluster, and is checked and applied as strictly as by one."""

import json
from unittest.mock import Mock

import pytest

from rmqcluster.base.process.programs import Completed
from rmqcluster.broker.definitions.conversion import ConversionPlan
from rmqcluster.deploy.demo import change, node, platform, setups
from rmqcluster.deploy.rollout.definitions import PLAN, arguments, from_json
from rmqcluster.deploy.rollout.model import DefinitionsPlan
from rmqcluster.deploy.rollout.results import document, last_words
from rmqcluster.errors import Busy, ExitCode
from rmqcluster.operate.definitions import planning, provisioning
from rmqcluster.operate.definitions.provisioning import Agreed
from tests.deploy.demo.platform_rig import rig  # noqa: F401


@pytest.mark.parametrize("more", [lambda site: site.edit("heartbeat = 1"), lambda site: node.kill(site.demo, 2)])
def test_the_parser_is_spared_only_what_all_members_run_on(rig, monkeypatch, more):  # noqa: F811
    monkeypatch.setattr(change, "_validated", lambda *_: (["by the parser"], []))
    monkeypatch.setattr(change.validation.plugin_list, "check", lambda *_: None)  # the rig's RabbitMQ has none
    rig.platform()
    queue = {"vhost": "/fog", "name": "orders", "durable": True, "arguments": {"x-queue-type": "quorom"}}
    (rig.directory / setups.DEFINITIONS).write_text(json.dumps({"vhosts": [{"name": "/fog"}], "queues": [queue]}))

    assert "x-queue-type" in change.checked(rig.demo, rig.wanted()).refusals[0]
    more(rig)
    assert change.checked(rig.demo, rig.wanted()).refusals == ("by the parser",)


def test_only_what_may_convert_gets_a_process(rig, monkeypatch):  # noqa: F811
    monkeypatch.setattr(platform.programs, "follow", lambda *_, **__: Completed(0, b"process"))
    target = platform.DemoPlatform(rig.demo, rig.wanted(), rig.owner, print, None, lambda *_: Completed(0, b"here"))
    plans = DefinitionsPlan(), DefinitionsPlan(corrects=True), DefinitionsPlan(conversion=("orders",))

    places = [target.define(options, print).out for options in (PLAN, *map(arguments, plans))]

    assert places == ["here", "here", "process", "process"]


@pytest.fixture
def cluster(monkeypatch):
    fake = Mock()
    fake.summary.return_value = DefinitionsPlan(is_due=True, can_correct=True)
    fake.discards.return_value = [], []
    fake.may_fill.return_value = False
    fake.disconnections.return_value = ()
    fake.apply.return_value = Mock(interrupted=False, exit_code=ExitCode.OK, as_json=dict)
    monkeypatch.setattr(provisioning, "Session", Mock())
    monkeypatch.setattr(provisioning, "planning", fake)
    monkeypatch.setattr(provisioning, "apply_definitions", fake.apply)
    return fake


def applied():
    return provisioning.provision_demo(b"{}", "none", arguments(DefinitionsPlan()), print)


def test_a_plan_changes_nothing(cluster):
    assert from_json(document(provisioning.provision_demo(b"{}", "none", PLAN, print))) == cluster.summary.return_value
    cluster.apply.assert_not_called()


def test_an_edit_agrees_to_nothing_else(cluster):
    assert applied().code == ExitCode.OK
    assert cluster.apply.call_args.args[2] == Agreed()


def test_a_refusal_that_arose_after_the_plan_changes_nothing(cluster):
    cluster.summary.return_value = DefinitionsPlan(is_due=True, refusals=("a conflict",))
    said = applied()
    assert (said.code, last_words(said)) == (ExitCode.DEGRADED, "a conflict")
    cluster.apply.assert_not_called()


@pytest.mark.parametrize("is_agreed", [True, False])
def test_messages_are_discarded_only_if_the_plan_said_so(cluster, is_agreed):
    cluster.discards.return_value = [Mock(queue=("/", "orders"), as_json=dict)], []
    plan = DefinitionsPlan(discards=({},) if is_agreed else ())

    result = provisioning.provision_demo(b"{}", "none", arguments(plan), print)

    assert result.code == (ExitCode.OK if is_agreed else ExitCode.DEGRADED)
    assert [call.args[2].may_discard for call in cluster.apply.call_args_list] == [(("/", "orders"),)] * is_agreed


def test_a_busy_cluster_is_tried_again(cluster):
    cluster.apply.side_effect = Busy("a drain is under way")
    assert applied().code == ExitCode.TRY_AGAIN


def test_an_interrupted_wait_interrupts_the_rollout(cluster):
    cluster.apply.return_value.interrupted = True
    with pytest.raises(KeyboardInterrupt):
        applied()


@pytest.mark.parametrize("has_unfinished", [True, False])
def test_the_plan_names_a_conversion_that_it_would_finish(has_unfinished):
    unchanged = Mock(differences=(), broker=Mock(definitions={"policies": [], "parameters": []}))
    examined = planning.Examined(unchanged, ConversionPlan(), ConversionPlan(), True, False, has_unfinished)

    plan = planning.summary(examined, remove_leftovers=False)

    assert (plan.is_due, planning.FINISHES_CONVERSION in plan.warnings) == (has_unfinished, has_unfinished)
