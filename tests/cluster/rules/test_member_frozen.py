"""A broker that answers nobody is restarted, but only while a majority serves without it."""

from dataclasses import replace

import pytest

from rmqcluster.cluster.core.actions import KillBroker
from rmqcluster.cluster.core.model import View
from rmqcluster.cluster.core.records import FROZEN, Identity
from rmqcluster.cluster.rules.announcement import announcement, troubles
from rmqcluster.cluster.rules.engine import decide
from rmqcluster.cluster.rules.tables import MEMBER_RULES
from rmqcluster.supervisor.agent.memory import Memory, observe
from rmqcluster.supervisor.agent.prober import ProbeAnswers
from rmqcluster.supervisor.agent.store_worker import Reading
from tests.cluster.rules.rule_checks import fires
from tests.support.builders.rule_builder import (
    ALL,
    KNOWS_ALL,
    NOW,
    OTHER_ID,
    POLICY,
    A,
    B,
    C,
    committed,
    member,
    serving,
)

WITHOUT_ME = View(ALL, frozenset({B, C}))
GAVE_UP = committed(member(B, view=WITHOUT_ME), member(C, view=WITHOUT_ME))
ME = Identity(A, "instance of a")


def frozen(seconds=60.0, **changes):
    return serving(disk=KNOWS_ALL, view=None, probe_failed=True, frozen_since=NOW - seconds, store=GAVE_UP).but(
        **changes
    )


def announced(o):
    decision = decide(MEMBER_RULES, o)
    return announcement(o, decision, ME, (), troubles(o, decision, []))


def test_647_restarts_it_after_the_configured_time():
    fires(647, frozen(), KillBroker)
    fires(647, frozen(5.0, policy=replace(POLICY, frozen_seconds=5.0, grace_seconds=1.5)), KillBroker)


def test_647_never_restarts_it_within_the_grace_period():
    patient = replace(POLICY, grace_seconds=120.0)

    fires(648, frozen(119.0, policy=patient))
    fires(647, frozen(120.0, policy=patient), KillBroker)
    assert announced(frozen(60.0, policy=patient)).restart_seconds == 60


def test_648_announces_when_it_is_restarted():
    fires(648, frozen(59.0))
    said = announced(frozen(25.0))

    assert (said.state, said.restart_seconds) == (FROZEN, 40)
    assert said.trouble.startswith("its broker does not answer")


@pytest.mark.parametrize(
    ("changes", "why"),
    [
        ({"policy": replace(POLICY, frozen_seconds=0.0)}, "RMQCLUSTER_FROZEN_SECONDS is 0"),
        ({"store": replace(GAVE_UP, paused="")}, "paused"),
        ({"store": None, "peer_views": {B: WITHOUT_ME, C: WITHOUT_ME}}, "Redis is unreachable"),
    ],
)
def test_648_announces_why_it_is_not_restarted(changes, why):
    o = frozen(**changes)

    assert decide(MEMBER_RULES, o).actions == ()
    assert announced(o).restart_seconds is None
    assert why in announced(o).trouble


SPARED = {
    "its answer is still on its way": {"probe_failed": False},
    "only its management API hangs": {"store": committed()},
    "one peer sees it": {"store": committed(member(B, view=WITHOUT_ME), member(C))},
    "one peer is not heard": {"store": committed(member(B, view=WITHOUT_ME))},
    "all brokers are slow": {"store": committed(member(B, view=None), member(C, view=None))},
    "no majority serves": {"store": committed(*(member(n, view=View(ALL, frozenset({n}))) for n in (B, C)))},
    "one peer is of another cluster": {
        "store": committed(member(B, view=WITHOUT_ME), member(C, view=WITHOUT_ME, cluster_id=OTHER_ID))
    },
}


@pytest.mark.parametrize("changes", SPARED.values(), ids=SPARED)
def test_silence_alone_kills_no_broker(changes):
    fires(650, frozen(3600.0, **changes))


def test_a_broker_that_is_cut_off_but_answers_is_not_frozen():
    fires(640, frozen(view=View(ALL, frozenset({A})), probe_failed=False))


@pytest.mark.parametrize(
    ("ticks", "seen_at", "killed_at"),
    [(range(200), None, 60), (range(200), 30, 91), ([*range(30), *range(100, 200)], None, 160)],
    ids=["without a break", "the peers saw it in between", "the whole host was paused"],
)
def test_only_unbroken_observation_counts(ticks, seen_at, killed_at):
    memory, broker, silence = Memory(started_at=0.0), serving().broker, ProbeAnswers(trouble="timed out")

    def rule_at(second):
        reading = Reading(committed() if second == seen_at else GAVE_UP)
        o = observe(ME, POLICY, memory, NOW + second, KNOWS_ALL, broker, reading, silence, None)
        return decide(MEMBER_RULES, o).rule

    assert next(second for second in ticks if rule_at(second) == 647) == killed_at
