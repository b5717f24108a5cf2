"""Members hand the report on the workload to each other through Redis."""

from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import Mock, patch

import pytest

from rmqcluster.cluster.core.model import ChangeNote, Lease
from rmqcluster.cluster.core.operations import Operation, OperationKind
from rmqcluster.cluster.core.workload.report import Client, WarningKind
from rmqcluster.cluster.core.workload.sample import (
    ClientRefusal,
    ClientShare,
    DroppingExchange,
    MemberSample,
    RefusalCause,
    Sample,
)
from rmqcluster.cluster.workload.judge import Moment
from rmqcluster.errors import CommandFailed
from rmqcluster.supervisor.agent.workload_watch import WorkloadWatch
from tests.support.builders.monitor_builder import holder
from tests.support.builders.rule_builder import A, B

pytestmark = pytest.mark.redis
CALM = Sample((MemberSample(A, 15),))
DROPPING = replace(CALM, exchanges=(DroppingExchange("shop", "events", 9, True, (ClientShare(Client("canary"), 9),)),))


class Members:
    def __init__(self, bench):
        self.now, self.holder, self.cut_off, self.version = 0.0, A, set(), "4.2.5"
        self.operation = None
        self.change = None
        self.stamp = "provisioned"
        self.samplers = {node: Mock(return_value=DROPPING) for node in (A, B)}
        self.store, self.journal = bench.store(A, A), Mock()
        self.watches = {node: self.watch(node) for node in (A, B)}

    def watch(self, node):
        def snapshot():
            o = holder().but(wanted_stamp="provisioned")
            store = replace(
                o.store,
                lease=Lease(self.holder, self.holder, 1),
                announcements={},
                operation=self.operation,
                change=self.change,
            )
            broker = replace(o.broker, version=self.version, stamp=self.stamp)
            return SimpleNamespace(
                observation=o.but(me=node, instance=node, broker=broker, store=None if node in self.cut_off else store)
            )

        return WorkloadWatch(
            snapshot, self.samplers[node], self.store, self.journal, now=lambda: Moment(self.now, self.now)
        )

    def run(self, seconds):
        for _ in range(seconds // 5):
            self.now += 5
            for watch in self.watches.values():
                watch.step()

    def ids(self):
        """Of the warnings, which have to be the same in Redis and on all members."""
        reports = [self.store.read_workload()[0], *(watch.report for watch in self.watches.values())]
        [ids] = {tuple(warning.id for warning in report.warnings) for report in reports}
        return ids

    def history(self):
        return [event.kind for event in self.store.recent_events(100)]


@pytest.fixture
def members(real_bench):
    return Members(real_bench)


def test_only_the_lease_holder_samples_and_only_its_log_names_the_client(members):
    members.run(60)
    members.samplers[A].return_value = CALM
    members.run(360)
    assert (members.history(), members.ids(), members.samplers[B].called) == (["warning", "cleared"], (), False)
    assert "canary" not in repr(members.store.recent_events(9))
    assert "canary" in repr(members.journal.mock_calls)


def test_a_warning_outlasts_the_loss_of_the_lease_holder_and_of_redis_at_once(members, real_bench):
    members.run(60)
    [warning] = members.ids()
    real_bench.raw.flushall()
    members.holder, members.watches[A] = B, members.watch(A)
    members.run(600)
    assert (members.ids(), members.history()) == ((warning,), [])


def test_what_began_while_redis_was_away_is_not_raised_again_by_the_next_holder(members):
    members.samplers[A].return_value = CALM
    members.run(60)
    members.cut_off, members.samplers[A].return_value = {A, B}, DROPPING
    members.run(180)
    [warning] = members.watches[A].report.warnings
    assert members.watches[B].report.count(WarningKind.DROPPED) is None
    members.cut_off, members.holder = set(), B
    members.run(60)
    assert (members.ids(), members.history()) == ((warning.id,), ["warning"])


def test_a_member_that_went_on_alone_does_not_undo_the_new_holders_report(members):
    members.samplers[A].return_value = CALM
    members.run(60)
    members.cut_off = {A}
    members.run(300)
    members.holder = B
    members.run(60)
    [warning] = members.watches[B].report.warnings
    members.cut_off = set()
    members.run(60)
    assert (members.ids(), members.history()) == ((warning.id,), ["warning"])


def test_without_a_sample_a_warning_stays_unconfirmed(members):
    members.run(60)
    members.samplers[A].side_effect = CommandFailed("canary")
    members.run(600)
    report = members.watches[B].report
    assert ([warning.confirmed for warning in report.warnings], report.count(WarningKind.LINK)) == ([False], None)
    assert "canary" not in repr(report.anonymous())


def test_links_are_unchecked_while_the_operation_is_a_conversion(members):
    for kind, count in ((OperationKind.CONVERT, None), (OperationKind.GROW, 0)):
        members.operation = Operation("1", kind, "", "", "ann", 1, 0, 20)
        members.run(30)
        assert members.watches[A].report.count(WarningKind.LINK) == count


@pytest.mark.parametrize(
    "doing",
    [
        {"stamp": ""},
        {"change": ChangeNote("rotating")},
        {"operation": Operation("1", OperationKind.CONVERT, "", "", "ann", 1, 0, 20)},
    ],
)
def test_refusals_count_only_after_what_we_do_ourselves(members, doing):
    refusals = (ClientRefusal(RefusalCause.LOGIN, Client("worker"), 5),)
    members.samplers[A].return_value = Sample((MemberSample(A, 15, refusals=refusals),))
    with patch.multiple(members, **doing):
        members.run(240)
    assert members.watches[B].report.count(WarningKind.REFUSED) is None
    members.run(240)
    assert members.watches[B].report.count(WarningKind.REFUSED) == 1


def test_an_old_broker_is_not_sampled_and_the_report_says_so(members):
    members.version = "3.12.14"
    members.run(60)
    [gap] = members.watches[B].report.unchecked
    assert ("3.12.14" in gap.reason, set(gap.kinds), members.samplers[A].called) == (True, set(WarningKind), False)


@pytest.mark.parametrize("damage", ["edited", "bytes", "list"])
def test_a_report_that_no_member_wrote_is_ignored_and_replaced(members, real_bench, damage):
    members.run(60)
    ids, key, redis = members.ids(), real_bench.keys.workload, real_bench.raw
    edited = redis.getdel(key).replace("events", "forged")
    if damage == "list":
        redis.rpush(key, edited)
    else:
        redis.set(key, edited if damage == "edited" else b"\xff\xfe")
    assert members.store.read_workload() is None
    members.run(5)
    assert members.ids() == ids
