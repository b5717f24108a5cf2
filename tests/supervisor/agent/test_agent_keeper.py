"""Which supervisor runs a migration's forwarder, and the finisher of a conversion."""

import json
import os
from dataclasses import replace
from types import SimpleNamespace as Seen

import pytest

from rmqcluster.base.config.load import load
from rmqcluster.cluster.core.model import Lease
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.core.queues.facts import QueueReport
from rmqcluster.cluster.core.queues.helpers import helper_name
from rmqcluster.cluster.core.queues.migration import MigrationFacts
from rmqcluster.supervisor.agent.conversion_watch import UNINSPECTED, ConversionWatch
from rmqcluster.supervisor.agent.keeper import RESTART_SECONDS, Keeper, finisher, is_wanted
from tests.support.builders.monitor_builder import holder, under_way
from tests.support.builders.rule_builder import NOW, B, queue, report

MIGRATING = QueueReport(migration=MigrationFacts("old:15672", ("shop",)))
HOLDER = {"instance": "me", "stop_asked_at": None, "store": Seen(lease=Seen(instance="me")), "queues": MIGRATING}


@pytest.mark.parametrize(
    ("changes", "wanted"),
    [
        ({}, True),
        ({"queues": QueueReport()}, False),
        ({"queues": QueueReport(migration=MigrationFacts("old:15672", ()))}, False),
        ({"instance": "another"}, False),
        ({"stop_asked_at": 1.0, "store": None}, False),
        ({"store": None}, None),
        ({"store": Seen(lease=None)}, None),
        ({"queues": None}, None),
    ],
)
def test_the_lease_holder_forwards_and_nothing_unknown_stops_it(changes, wanted):
    assert is_wanted(Seen(**HOLDER | changes)) is wanted


def converting(left_seconds, at=NOW):
    o = under_way(OperationKind.CONVERT, converting_at=at, now=at)
    return replace(o, store=replace(o.store, operation_left_seconds=left_seconds))


class Finishers:
    """A keeper, and the children that it has started."""

    def __init__(self):
        environment = {"RABBITMQ_ERLANG_COOKIE": "c" * 20, "REDIS_PASS": "r" * 20, "MQ_ADMIN_PASS": "a" * 20}
        python = Seen(argv=(), environment=dict, descriptors=())
        self.keeper = Keeper(finisher(), load(environment, None, role="client"), environment, python, self, None)
        self.started = []

    def spawn(self, _argv, env, stdin, pass_fds):
        signals = []
        secrets = json.loads(os.read(stdin, 10000))
        self.started.append(Seen(exit_status=None, signals=signals, signal=signals.append, env=env, secrets=secrets))
        return self.started[-1]

    def count_after(self, o, later=0):
        self.keeper.follow(replace(o, now=o.now + later * (RESTART_SECONDS + 1)))
        return len(self.started)


@pytest.mark.parametrize(
    ("o", "count"),
    [
        (holder(), 0),
        (converting(19.0), 0),
        (converting(11.0), 1),
        (under_way(OperationKind.MIGRATE, converting_at=NOW), 0),
        (replace(holder(), queues=report(queue(helper_name("mail")))), 1),
        (replace(holder(paused="maintenance"), queues=report(queue(helper_name("mail")))), 1),
        (replace(holder(lease=Lease(B, "another", 1)), queues=report(queue(helper_name("mail")))), 0),
    ],
)
def test_the_lease_holder_starts_a_finisher_for_what_a_command_may_have_left(o, count):
    assert Finishers().count_after(o) == count


def test_a_finisher_is_started_again_until_one_finds_nothing_left():
    finishers, left = Finishers(), replace(holder(), queues=report(queue(helper_name("mail"))))
    assert [finishers.count_after(converting(19.0, NOW - 1)), finishers.count_after(holder())] == [0, 1]

    finishers.started[-1].exit_status = -9
    assert [finishers.count_after(left), finishers.count_after(left, 1)] == [1, 2]
    finishers.started[-1].exit_status = 0
    assert finishers.count_after(left, 2) == 2
    assert [finishers.count_after(converting(19.0, NOW + 100)), finishers.count_after(left, 100)] == [2, 3]


def test_a_finisher_gets_only_its_secrets_and_ends_only_with_its_member():
    finishers = Finishers()
    finishers.count_after(converting(1.0))
    [child] = finishers.started

    assert child.secrets == {"RABBITMQ_ERLANG_COOKIE": "c" * 20, "REDIS_PASS": "r" * 20}
    assert not any(child.env.values())
    for o in (converting(19.0), replace(holder(), store=None), holder(lease=Lease(B, "another", 1))):
        finishers.count_after(o)
    assert not child.signals
    finishers.count_after(replace(holder(), stop_asked_at=NOW))
    assert child.signals


def test_a_conversion_stays_announced_until_the_queues_are_inspected_after_it():
    watch = ConversionWatch()

    assert watch.notes(under_way(OperationKind.MIGRATE, converting_at=NOW, queues_at=NOW - 9), ()) == ()
    assert watch.notes(replace(converting(19.0), queues_at=NOW + 0.1), ()) == (UNINSPECTED,)
    assert watch.notes(replace(holder(), queues_at=NOW - 9), ()) == (UNINSPECTED,)
    assert watch.notes(replace(holder(), queues_at=NOW + 1), ()) == ()
