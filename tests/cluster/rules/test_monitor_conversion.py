"""The monitor leaves a conversion to its command, and shows what a dead command has left."""

from dataclasses import replace

from rmqcluster.cluster.core import actions as act
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.core.queues import notes
from rmqcluster.cluster.core.queues.helpers import helper_name
from rmqcluster.cluster.core.remarks import NoteKind
from rmqcluster.cluster.rules.engine import decide
from rmqcluster.cluster.rules.tables import MONITOR_RULES
from tests.cluster.rules.rule_checks import fires
from tests.support.builders.monitor_builder import holder, under_way, unprovisioned
from tests.support.builders.rule_builder import NOW, operation, queue, report

LEFT = report(queue(helper_name("mail.out"), messages=7), queue(helper_name("idle")), queue("mail.out"))


def test_no_member_carries_out_a_conversion_or_ends_it_as_late():
    fires(990, under_way(OperationKind.CONVERT, operation_read_late_seconds=60.0, converting_at=NOW))


def test_nothing_is_provisioned_during_a_conversion():
    due = unprovisioned()
    fires(860, due, act.Provision)

    converting = replace(due, store=replace(due.store, operation=operation(OperationKind.CONVERT, "")))
    assert not decide(MONITOR_RULES, converting).actions


def test_758_inspects_after_a_conversion_even_in_a_pause():
    paused = replace(holder(paused="maintenance"), queues_at=NOW - 5.0)

    fires(760, paused)
    fires(758, replace(paused, converting_at=NOW - 1.0), act.Inspect)
    fires(758, replace(paused, queues=None), act.Inspect)
    fires(760, replace(paused, queues=LEFT))
    fires(758, replace(paused, queues=LEFT, queues_at=NOW - 10.0), act.Inspect)


def test_the_note_names_the_queues_the_reason_and_the_command():
    note = notes.in_words(LEFT)[0]

    assert (note.kind, note.do) == (NoteKind.CONVERTING, "to finish it: rmqcluster convert")
    assert note.what.startswith("conversion UNFINISHED: /fog idle, mail.out; helper queues hold 7 messages")
