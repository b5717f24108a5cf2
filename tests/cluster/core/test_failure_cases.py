"""The screens of `status` are easy to read, and `docs/troubleshooting.md` quotes real ones."""

import re

import click
import pytest

from rmqcluster.cli.main import cli
from tests.support.builders.failure_cases import CASES, DOCUMENT, quoted, screen
from tests.support.printed_commands import commands_in

TEXT = DOCUMENT.read_text()
MAINTENANCE = DOCUMENT.with_name("maintenance.md").read_text()
SECTIONS = TEXT.split("\n## ")[1:]


def test_five_screens_are_quoted() -> None:
    assert len({case for case, _ in quoted(TEXT)}) == 5


@pytest.mark.parametrize(("case", "text"), quoted(TEXT), ids=[case for case, _ in quoted(TEXT)])
def test_quoted_screen_is_what_the_code_shows(case: str, text: str) -> None:
    """A screen in the document is word for word what `status` prints; failure_cases.py as a program renews them."""
    assert text == screen(case)


@pytest.mark.parametrize("case", CASES)
def test_screen_can_be_taken_in_at_a_glance(case: str) -> None:
    """Under ten entries in 25 lines, with what happens by itself and what to do, and every time in UTC."""
    lines = screen(case).splitlines()

    assert len([line for line in lines if not line.startswith(" ")]) < 10
    assert len(lines) <= 25
    assert [line[:5] for line in lines if line.startswith(("NEXT ", "DO   "))] == ["NEXT ", "DO   "]
    assert all(line.isprintable() for line in lines)
    assert not re.search(r"\b\d\d:\d\d:\d\d(?!Z)", screen(case))


@pytest.mark.parametrize("case", CASES)
def test_each_command_of_a_screen_is_alone_on_its_line(case: str) -> None:
    named = [line for line in screen(case).splitlines() if commands_in(line) or "rabbitmq-queues " in line]

    assert [line for line in named if not re.match(r" {10}(rmqcluster|rabbitmq-queues) ", line)] == []
    assert "(1)" not in screen(case)


@pytest.mark.parametrize("section", SECTIONS, ids=lambda text: text.splitlines()[0])
def test_every_case_says_what_not_to_do(section: str) -> None:
    assert "\n**Do not** " in section


def test_named_commands_exist() -> None:
    """Every command in the document and on its screens is one that can be typed."""
    known = set(cli.list_commands(click.Context(cli)))
    named = set(re.findall(r"\brmqcluster ([a-z-]+)", "".join(map(screen, CASES))))
    named |= set(re.findall(r"(?:`|^)rmqcluster ([a-z][a-z-]+)", TEXT + MAINTENANCE, re.MULTILINE))

    assert named <= known
    assert {"forget", "replace", "rejoin", "recover", "drain", "revive", "pause", "resume"} <= named
