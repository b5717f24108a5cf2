"""What a member announces when it gets no further, and what the lease holder announces about a replacement."""

from types import SimpleNamespace

import pytest

from rmqcluster.broker.node.reason import explain
from rmqcluster.cluster.core.model import Purpose
from rmqcluster.cluster.core.remarks import BlockerKind
from rmqcluster.cluster.core.upkeep import replacement_blocker
from rmqcluster.cluster.rules.announcement import troubles
from rmqcluster.cluster.rules.engine import decide
from rmqcluster.cluster.rules.tables import MEMBER_RULES
from rmqcluster.cluster.status.causes import fix_of
from rmqcluster.supervisor.agent.watches import NameWatch
from tests.support.builders.monitor_builder import c_wiped
from tests.support.builders.rule_builder import (
    KNOWS_ALL,
    NOW,
    PAIR,
    STARTING,
    A,
    B,
    C,
    broker,
    observe,
    queue,
    report,
    says,
    serving,
    stored,
)


@pytest.mark.parametrize(("seconds", "announced"), [(20, False), (61, True)])
def test_a_long_boot_announces_what_it_waits_for(seconds, announced):
    """An ordinary boot is not a trouble."""
    booting = broker(STARTING, Purpose.DATA, since=NOW - seconds, waits_for="waits for a leader")
    o = observe(KNOWS_ALL, broker=booting, started_at=0.0)
    assert ("waits for a leader" in troubles(o, decide(MEMBER_RULES, o), [])) is announced


def test_a_name_that_keeps_failing_is_reported_until_it_resolves():
    """C does not run, so its name is not expected to resolve."""
    known = {"a"}
    snapshot = SimpleNamespace(observation=observe(KNOWS_ALL, store=stored(says(B))))
    check = NameWatch(lambda: snapshot, known.__contains__)
    found = [check.step() and check.trouble() for _ in range(3)]
    assert found == ["", "", f"the host name of {B} does not resolve on its host"]
    assert "DNS" in fix_of(found[-1])
    known.add("b")
    check.step()
    assert check.trouble() == ""


def test_no_name_is_looked_up_at_rest():
    """Brokers that see each other need no DNS."""
    asked = []
    NameWatch(lambda: SimpleNamespace(observation=serving()), asked.append).step()
    assert asked == []


@pytest.mark.parametrize(
    ("output", "cause", "fix"),
    [
        ("ERROR: epmd error for host c: nxdomain (non-existing domain)", "host name c does not resolve", "DNS"),
        ("{disabled_required_feature_flag,\n  stream_queue}", "feature flag stream_queue", "previous RabbitMQ"),
        ("Error during startup: {error,incompatible_feature_flags}", "incompatible", "same RabbitMQ version"),
    ],
)
def test_a_boot_that_fails_on_name_or_version_has_a_fix(output, cause, fix):
    """Restarts alone never end these."""
    reason, _ = explain(output.splitlines(), 1)
    assert cause in reason
    assert fix in fix_of(reason)


def test_an_unknown_exception_during_startup_is_passed_on():
    """It follows an empty line, and is not the last thing that the broker prints."""
    lines = ["Exception during startup:", "", "error:{badmatch,odd}", "", "Crash dump is being written"]
    assert "error:{badmatch,odd}" in explain(lines, 1)[0]


@pytest.mark.parametrize(
    ("found", "deletes"),
    [
        (report(running={A, B}), False),
        (report(queue(leader=None), running={A, B}, listed={A, B}), False),
        (report(queue(leader=None), running={A}, listed={A, B}), False),
        (report(queue(leader=None, members={A, C}), running={A, B}, listed={A, B}), True),
        (report(queue(leader=None, stays_leaderless=True), running={A, B}, listed={A, B}), True),
    ],
    ids=["inspected before the forget", "election", "a member is away", "no majority is left", "lasting"],
)
def test_a_replacement_advises_deleting_only_hopeless_queues(found, deletes):
    """C has just been forgotten."""
    blocker = replacement_blocker(c_wiped(view=PAIR, queues=found), C)
    assert ("delete" in blocker.what, blocker.kind is BlockerKind.WAITS) == (deletes, not deletes)
