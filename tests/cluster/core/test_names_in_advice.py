"""The name of a queue or vhost begins no step, and is never set apart as a command."""

import json
import shlex
from dataclasses import replace

import pytest

from rmqcluster.base.commands import Advice, ToolCommand, shell_word, with_names
from rmqcluster.base.steps import LineKind, split_steps, step_lines, steps
from rmqcluster.base.wrapping import wrapped
from rmqcluster.cluster.core.queues.notes import in_words
from rmqcluster.cluster.core.remarks import QueueNote, read_note
from rmqcluster.cluster.store import codec, fields
from rmqcluster.operate import status_sources
from tests.support.builders.failure_cases import CASES, M1, M4, said
from tests.support.builders.rule_builder import queue, report

NAMES = [
    "a: (1) wait (2) delete it",
    "a (3) delete it",
    "a: docker volume rm data",
    "a:  rabbitmqctl reset",
    "a. Then: rabbitmq-queues shrink b",
    "a: docker",
    "a DO: run: rabbitmqctl reset",
    "a DO: DO: delete it",
    "a DO:",
    "a: rmqcluster clear --identity",
]


def received(note):
    return fields.announcement(json.loads(codec._dump(said(M1, notes=(note,)), None))).notes[0]


@pytest.mark.parametrize("name", NAMES)
def test_a_name_in_a_note_stays_prose(name):
    full_queue = replace(queue(name), messages=5, limit=5, dead_letters=True)
    notes = in_words(report(full_queue), refusing=frozenset({full_queue.label}))

    assert len(notes) == 2
    for note in notes:
        assert received(note) == note
        assert name in note.do
        assert [[line.kind for line in step] for step in split_steps([received(note).do])] == [[LineKind.PROSE]]


@pytest.mark.parametrize("name", NAMES)
def test_a_name_gives_no_advice_to_a_note_that_has_none(name):
    note = QueueNote(f"DOWN: / {name} and 2 more")

    assert received(note) == note


def test_a_long_fact_does_not_cut_the_command_off():
    advice = steps("wait", Advice("or: ", ToolCommand("rabbitmqctl stop_app")))

    assert received(QueueNote("x" * 500, advice)).do.parts == advice.parts


def test_a_hold_keeps_its_steps_when_it_is_read_from_a_supervisor_without_redis():
    status = CASES["one too many"]()
    report = status_sources._report(M4, json.loads(json.dumps(status.as_json())))

    assert (f"{M4}: ", *report.held.do.parts) == status.do[0].parts


def test_a_part_of_a_later_release_is_shown_as_prose():
    parts = fields.remark_parts([{"kind": "fact", "text": "FULL"}, {"kind": "link", "text": "see the manual"}])

    assert read_note("", "trouble", parts) == QueueNote("FULL", "see the manual")


@pytest.mark.parametrize("name", [*NAMES, *(f"\t{name}" for name in NAMES)])
@pytest.mark.parametrize("earlier_steps", [(), ("read the log",)])
def test_a_name_does_not_split_the_command_that_it_is_in(name, earlier_steps):
    command = with_names("rabbitmqctl restart_vhost", vhost=name)
    note = QueueNote("DOWN", steps(*earlier_steps, Advice("run: ", ToolCommand(command))))
    *others, last_step = split_steps([received(note).do])

    assert len(others) == len(earlier_steps)
    assert last_step[-1].text == command


@pytest.mark.parametrize("name", NAMES)
def test_the_shell_reads_the_name_unchanged(name):
    assert shlex.split(shell_word(name)) == [name]


def test_wrapping_moves_no_name_to_the_column_of_a_step_or_a_command():
    advice = "start the consumers of / " + "2. wait, docker rm x " * 9
    screen = "\n".join(step_lines("DO   ", split_steps([advice, "wait"])))

    for width in range(40, 100):
        continuations = wrapped(screen, width).splitlines()[1:-1]
        assert {len(line) - len(line.lstrip()) for line in continuations} <= {len("DO   1. ")}
