"""Advice is shown one action to a line, with each command alone, whichever release has written it."""

import pytest

from rmqcluster.base.commands import Advice, Command, LiteralCommand, Shell
from rmqcluster.base.steps import list_lines, split_steps, step_lines, steps
from rmqcluster.base.wrapping import wrapped
from rmqcluster.cluster.core.remarks import Hold, parts_of, read_hold

TWO_WAYS = steps("mount its disk", "", Advice("if that is gone: ", Command("replace rabbit@b")))


def shown(*advice: str) -> list[str]:
    return step_lines("DO   ", split_steps(advice))


def test_steps_travel_as_one_line():
    assert TWO_WAYS == "(1) mount its disk (2) if that is gone: rmqcluster replace rabbit@b"
    assert steps("", "wait") == "wait"
    assert steps() == ""


def test_the_advice_for_several_members_is_one_list():
    hold = Hold("OLD DISK", TWO_WAYS)
    received = read_hold(str(hold), "old_copy", parts_of(hold)).do

    assert shown(Advice("rabbit@b: ", received, written_for=Shell(option="--demo")), "start rabbit@c") == [
        "DO   1. rabbit@b: mount its disk",
        "     2. if that is gone:",
        "          rmqcluster --demo replace rabbit@b",
        "     3. start rabbit@c",
    ]


def test_each_command_of_a_step_gets_its_own_line():
    forget, rejoin = Command("forget rabbit@b"), Command("rejoin rabbit@c")

    assert shown(Advice("give it up: ", forget, " and then ", rejoin, " (keeps a copy)")) == [
        "DO   give it up:",
        "          rmqcluster forget rabbit@b",
        "     and then",
        "          rmqcluster rejoin rabbit@c",
        "     (keeps a copy)",
    ]


def test_a_bare_command_is_not_on_the_line_of_its_label():
    assert shown(Advice(Command("resume"))) == ["DO   run:", "          rmqcluster resume"]


def test_another_programs_command_is_set_apart_only_if_it_is_given_as_one():
    assert shown(Advice("see: ", LiteralCommand("docker node ls"))) == ["DO   see:", "          docker node ls"]
    assert shown("see: docker node ls") == ["DO   see: docker node ls"]


def test_steps_within_a_step_join_the_list():
    assert steps(Advice("b: ", steps("stop", "start")), "wait") == "(1) b: stop (2) start (3) wait"


@pytest.mark.parametrize("advice", ["start the consumers of / mail (1) , copy (2) ", "(1) alone", "a: (1) b (2) c"])
def test_numbers_in_names_begin_no_step(advice):
    assert shown(advice) == [f"DO   {advice.strip()}"]


def test_several_sentences_are_a_list():
    assert list_lines("NEXT ", ["it boots"]) == ["NEXT it boots"]
    assert list_lines("NEXT ", ["it boots", "it joins"]) == ["NEXT - it boots", "     - it joins"]


def test_prose_is_wrapped_below_its_own_beginning():
    screen = "a fact that is a little too long for this terminal\nDO   1. start the host or container of rabbit@b"

    assert wrapped(screen, 40).splitlines() == [
        "a fact that is a little too long for",
        "  this terminal",
        "DO   1. start the host or container of",
        "        rabbit@b",
    ]


@pytest.mark.parametrize(
    "screen",
    [
        "DO   run:\n          docker node update --availability active a-host-with-a-long-name",
        "DO   an earlier release has it in the line: rmqcluster --stack fog replace rabbit@b",
        "rabbit@rabbitmq1  master  member  yes  yes  yes  1s ago  4.2.0",
    ],
)
def test_commands_and_tables_are_never_wrapped(screen):
    assert wrapped(screen, 40) == screen
