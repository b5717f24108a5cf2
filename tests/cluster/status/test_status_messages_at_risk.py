"""Messages with one copy, or in no restore point: when they are a warning, and when that is notified."""

import json
from dataclasses import replace
from itertools import cycle, islice

import pytest

from rmqcluster.base.config.settings import Secret
from rmqcluster.cluster.core.model import Policy
from rmqcluster.cluster.core.points import PointsRecord
from rmqcluster.cluster.core.queues.facts import QueueFacts, QueueKind, QueueReport
from rmqcluster.cluster.core.queues.helpers import helper_name
from rmqcluster.cluster.core.queues.parts import DownPart, PartKind, PartState
from rmqcluster.cluster.core.queues.single_copies import count
from rmqcluster.cluster.core.risks import BackupFacts, RiskKind
from rmqcluster.cluster.status.model import Sources, Verdict
from rmqcluster.cluster.status.summary import summarise
from rmqcluster.cluster.store import codec, fields
from rmqcluster.supervisor.notify.messages import Origin
from rmqcluster.supervisor.notify.outbox import BEGAN, ENDED, Outbox
from tests.support.builders.status_builder import ALL, A, B, C, said, status, store, view, without_c

KIND = RiskKind.SINGLE_COPIES
ONLY_A = frozenset({A})
MAIL = QueueFacts("shop", "mail", QueueKind.CLASSIC, leader=A, messages=3)
SPOOL = QueueFacts("shop", "spool", QueueKind.QUORUM, True, A, ONLY_A, ONLY_A, ONLY_A, messages=5)
POINTS = BackupFacts(points=PointsRecord("host1", "i-1", 60, 0, 0))
INSPECTION_SECONDS = 30
PER_HOUR = 3600 // INSPECTION_SECONDS


def of_three(*queues, backups=None, **changes):
    holder = said(A, single_copies=count(QueueReport(queues, ALL, ALL, **changes)), backups=backups)
    return status(store({A: holder, B: said(B), C: said(C)}))


def of_one(*queues, backups=POINTS):
    copies = count(QueueReport(queues, ONLY_A, ONLY_A))
    holder = said(A, single_copies=copies, backups=backups, view=view(A, members=ONLY_A))
    return summarise(Sources(Policy(size=1), store({A: holder})))


@pytest.mark.parametrize(
    ("queue", "remedies"),
    [
        (MAIL, ["convert --all --plan", "mark"]),
        (replace(MAIL, messages=0, unacknowledged=1), ["convert --all --plan", "mark"]),
        (replace(MAIL, stays_classic=True), ["mark"]),
        (SPOOL, ["add_member", "mark"]),
    ],
)
def test_they_are_one_warning_with_the_remedies_that_apply(queue, remedies):
    found = of_three(queue)
    ((warning, advice),) = found.warning_notes

    assert (found.verdict, found.notes, found.do) == (Verdict.HEALTHY, (warning,), (advice,))
    assert warning == f"WARN {found.risks[KIND].text}"
    assert warning.endswith(queue.label)
    assert [remedy for remedy in ("convert --all --plan", "add_member", "mark") if remedy in advice] == remedies


@pytest.mark.parametrize("cluster", [of_three, of_one])
@pytest.mark.parametrize(
    "change",
    [{"messages": 0}, {"on_purpose": True}, {"durable": False}, {"auto_delete": True}, {"name": helper_name("mail")}],
    ids=["empty", "marked", "transient", "auto-delete", "helper"],
)
def test_other_queues_are_no_warning(cluster, change):
    found = cluster(replace(MAIL, **change))

    assert (found.warning_notes, found.risks[KIND]) == ((), None)


def test_restore_points_are_mentioned_where_they_lack_the_messages():
    cases = (of_three(MAIL, backups=POINTS), of_three(SPOOL, backups=POINTS), of_three(MAIL, backups=BackupFacts()))

    assert ["no restore point" in found.risks[KIND].text for found in cases] == [True, False, False]


def test_one_member_is_warned_only_of_what_its_points_lack():
    ((warning, advice),) = of_one(SPOOL, MAIL).warning_notes

    assert warning == "WARN no restore point has the 3 messages of 1 classic queue: shop mail"
    assert ("convert --all --plan" in advice, "add_member" in advice) == (True, False)
    assert of_one(SPOOL).risks[KIND] is None
    assert of_one(MAIL, backups=BackupFacts()).risks[KIND] is None
    assert KIND not in of_one(MAIL, backups=None).risks


@pytest.mark.parametrize(("before", "is_risk"), [(3, True), (0, False), (None, False)])
def test_a_member_that_is_down_never_ends_the_risk(before, is_risk):
    on_c = replace(MAIL, leader=C, messages=0)
    earlier = None if before is None else count(QueueReport((replace(on_c, messages=before),), ALL, ALL))
    holder = said(A, view=view(A, B), single_copies=count(QueueReport((on_c,), ALL, ALL - {C}), earlier))
    found = status(replace(without_c(), announcements={**without_c().announcements, A: holder}))

    assert (KIND in found.risks, bool(found.risks.get(KIND))) == (is_risk, is_risk)
    assert "convert" not in str(found.do)


def test_a_vhost_that_is_down_is_not_taken_for_empty():
    stopped = DownPart(A, PartKind.VHOST, PartState.STOPPED, "shop")

    assert KIND not in of_three(replace(MAIL, messages=0), down_parts=(stopped,)).risks


def test_the_count_of_an_earlier_release_leaves_the_risk_unknown():
    holder = said(A, single_copies=count(QueueReport((MAIL,), ALL, ALL)))
    document = json.loads(codec.sign("key", holder, None, Secret("c")))
    del document["single_copies"]["at_risk"]
    found = status(store({A: codec.unsigned(json.dumps(document), fields.announcement), B: said(B), C: said(C)}))

    assert KIND not in found.risks
    assert "with 3 messages" in found.notes[0]


def notified(lengths):
    """Return the news that a receiver gets while the queue has these lengths at its inspections. None is no queue."""
    outbox, news = Outbox(0), []
    readings = {n: of_three() if n is None else of_three(replace(MAIL, messages=n)) for n in set(lengths)}
    for number, length in enumerate(lengths):
        now = number * INSPECTION_SECONDS
        outbox.see_risks(now, readings[length], now, Origin("prefix", A, "a", readings[length].operator_shell, ""))
        if notice := outbox.due(now):
            outbox.delivered(now, notice, now)
            news.append(notice.news)
    return news


@pytest.mark.parametrize("gap", [0, None], ids=["empty", "expired"])
def test_a_flickering_queue_is_notified_once_and_ends_after_a_quiet_hour(gap):
    flickering = [*islice(cycle([2, 1, 3, 1, *[gap] * 20, 1, gap]), 6 * PER_HOUR), 1]

    assert notified(flickering + [gap] * PER_HOUR) == [BEGAN]
    assert notified(flickering + [gap] * (PER_HOUR + 1)) == [BEGAN, ENDED]


def test_messages_that_only_pass_through_are_not_notified():
    assert notified([0, 2, 0, 0, 1, 1] * PER_HOUR) == []
