"""The cluster's own copies and boots are neither extrapolated nor blamed on applications."""

from dataclasses import replace

import pytest

from rmqcluster.base.text import rounded
from rmqcluster.cluster.core.model import BrokerPhase
from rmqcluster.cluster.core.progress import COPY, WorkProgress
from rmqcluster.cluster.core.workload.sample import Footprint
from rmqcluster.cluster.status.queue_problems import queues_of
from rmqcluster.cluster.workload.settling import Settling
from tests.cluster.workload.simulated_workload import BY_CLIENT, CLIENT, GIB, MIB, MINUTE, NODE, Watched, queue, sample
from tests.support.builders.monitor_builder import holder
from tests.support.builders.rule_builder import B

THIS_MEMBER = frozenset({NODE})


def memory(seconds):
    return {"memory_used": (200 + seconds) * MIB}


def disk(seconds):
    return {"disk_free": 20 * GIB - 20 * MIB * seconds}


@pytest.mark.parametrize(("use", "excuse"), [(memory, "receiving"), (disk, "receiving"), (memory, "settling")])
def test_growth_is_extrapolated_only_if_it_outlasts_the_copy_or_boot(use, excuse):
    def excused():
        return Watched().run(lambda now: sample(use(now), **{excuse: THIS_MEMBER}), 5 * MINUTE)

    assert Watched().run(lambda now: sample(use(now)), 5 * MINUTE).began
    assert not excused().run(lambda _: sample(use(5 * MINUTE)), 20 * MINUTE).began
    assert excused().run(lambda now: sample(use(now)), 4 * MINUTE).began


def test_an_alarm_during_a_copy_blames_no_client():
    full = {"memory_used": 2 * GIB, "footprints": (Footprint("shop", "orders", memory_bytes=GIB),)}
    alarmed = sample(full, queues=(queue(ready=5, publishers=BY_CLIENT),))
    [blaming] = Watched().run(lambda _: alarmed, MINUTE).report.warnings
    report = Watched().run(lambda _: replace(alarmed, receiving=THIS_MEMBER), MINUTE).report
    [warning] = report.warnings
    assert (blaming.clients, warning.clients, warning.queues) == ((CLIENT,), (), ())
    assert "copying replicas to rabbit@a" in warning.text
    assert "publishers" not in repr(warning.remedy)
    assert [gap.reason for gap in report.unchecked] == ["replicas are being copied to rabbit@a"]


@pytest.mark.parametrize(
    "activity", [{"broker": BrokerPhase.STARTING}, {"progress": (WorkProgress(B, COPY, MIB, GIB),)}]
)
def test_a_member_settles_for_five_minutes(activity):
    calm = holder()
    announcements = {**calm.store.announcements, B: replace(calm.store.announcements[B], **activity)}
    settling = Settling()
    assert not settling.follow(calm)
    settling.follow(calm.but(store=replace(calm.store, announcements=announcements)))
    assert [settling.follow(calm.but(now=calm.now + seconds)) for seconds in (299, 301)] == [{B}, set()]


def test_rates_have_no_exponent():
    assert list(map(rounded, (0, 0.000042, 0.254, 9.99, 6580.4))) == ["0", "0.000042", "0.25", "10", "6,580"]
    [growing] = queues_of([{"vhost": "/", "name": "q", "consumers": 0, "messages_details": {"rate": 6580.4}}])
    assert growing.problem == "grows by 6,580 messages/s, and has no consumer"
