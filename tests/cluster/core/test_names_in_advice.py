"""The name of a queue or vhost begins no step, and is never set apart as a command."""

import shlex
from dataclasses import replace

import pytest

from rmqcluster.base.commands import shell_word, with_names
from rmqcluster.base.steps import LineKind, split_steps, step_lines, steps
from rmqcluster.base.wrapping import wrapped
from rmqcluster.cluster.core import older_releases
from rmqcluster.cluster.core.queues.notes import in_words
from rmqcluster.cluster.core.remarks import QueueNote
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
    return older_releases.note(str(note), note.kind, note.commands)


@pytest.mark.parametrize("name", NAMES)
def test_a_name_in_a_note_stays_prose(name):
    full_queue = replace(queue(name), messages=5, limit=5, dead_letters=True)
    notes = in_words(report(full_queue), refusing=frozenset({full_queue.label}))

    assert len(notes) == 2
    for note in notes:
        assert received(note).do == note.do
        assert [[line.kind for line in step] for step in split_steps([received(note).do])] == [[LineKind.PROSE]]


@pytest.mark.parametrize("name", NAMES)
def test_a_name_gives_no_advice_to_a_note_that_has_none(name):
    assert received(QueueNote(f"DOWN: / {name} and 2 more")).do == ""


@pytest.mark.parametrize("name", [*NAMES, *(f"\t{name}" for name in NAMES)])
@pytest.mark.parametrize("earlier_steps", [(), ("read the log",)])
def test_a_name_does_not_split_the_command_that_it_is_in(name, earlier_steps):
    command = with_names("rabbitmqctl restart_vhost", vhost=name)
    *others, last_step = split_steps([steps(*earlier_steps, f"run: {command}")])

    assert len(others) == len(earlier_steps)
    assert last_step[-1].text.endswith(command)


@pytest.mark.parametrize("name", NAMES)
def test_the_shell_reads_the_name_unchanged(name):
    assert shlex.split(shell_word(name)) == [name]


def test_wrapping_moves_no_name_to_the_column_of_a_step_or_a_command():
    advice = "start the consumers of / " + "2. wait, docker rm x " * 9
    screen = "\n".join(step_lines("DO   ", split_steps([advice, "wait"])))

    for width in range(40, 100):
        continuations = wrapped(screen, width).splitlines()[1:-1]
        assert {len(line) - len(line.lstrip()) for line in continuations} <= {len("DO   1. ")}
