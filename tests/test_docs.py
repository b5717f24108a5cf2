"""The documents say what the code does."""

import importlib.util
import re
from pathlib import Path
from types import ModuleType

import click
import pytest

from rmqcluster.cli.main import cli
from rmqcluster.errors import ExitCode
from rmqcluster.rules.tables import MEMBER_RULES, MONITOR_RULES

TOP = Path(__file__).parent.parent


def _tables() -> ModuleType:
    spec = importlib.util.spec_from_file_location("tables", TOP / "scripts" / "tables.py")
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


TABLES = _tables()


@pytest.mark.parametrize("document", sorted(TABLES.BLOCKS))
def test_generated_tables_are_fresh(document: str) -> None:
    """Keys, settings, rules, commands and metrics in the documents are those of the code; `make docs` rewrites them."""
    assert TABLES.filled(document) == (TOP / document).read_text()


def test_diagrams_name_rules_that_exist() -> None:
    """A number in parentheses is that of the rule that decides."""
    diagrams = re.findall(
        r"^```mermaid$(.*?)^```$", (TOP / "docs" / "concepts.md").read_text(), re.DOTALL | re.MULTILINE
    )
    named = {int(number) for text in diagrams for number in re.findall(r"\((\d{3})\)", text)}

    assert len(diagrams) == 4
    assert len(named) > 10
    assert named <= {rule.number for rule in (*MEMBER_RULES, *MONITOR_RULES)}


def test_security_names_tests_that_exist() -> None:
    """Each row about an attacker stands beside a test, or a file of tests, that is there."""
    rows = re.findall(r"^\| (?!\|)[^|]+\. \| (.+) \|$", (TOP / "SECURITY.md").read_text(), re.MULTILINE)
    named = {name for row in rows for name in re.findall(r"`([^`]+)`", row)}
    code = "\n".join(path.read_text() for path in (TOP / "tests").rglob("test_*.py"))

    assert len(rows) > 15
    assert not [n for n in named if f"def {n}(" not in code and not (n.startswith("tests/") and (TOP / n).exists())]


def test_every_exit_code_is_documented() -> None:
    """A script can rely on each of them, and none is left out."""
    text = (TOP / "docs" / "commands.md").read_text()
    line = text[text.index("Exit codes:") :].split("\n\n")[0]

    assert {int(n) for n in re.findall(r"\b(\d+) [A-Za-z]", line)} == {int(code) for code in ExitCode}


def test_make_targets_in_the_documents_exist() -> None:
    """Whatever is shown as a command can be typed; the README begins with the two that everybody needs."""
    readme = (TOP / "README.md").read_text()
    pages = "\n".join([readme, *(path.read_text() for path in (TOP / "docs").glob("*.md"))])
    targets = set(re.findall(r"^([a-z-]+):.*##", (TOP / "Makefile").read_text(), re.MULTILINE))

    assert set(re.findall(r"[`\n]make ([a-z]+(?:-[a-z]+)*)", pages)) <= targets
    assert readme.index("make demo") < readme.index("make test") < 400


def _mistake(words: list[str]) -> str:
    """The first word of a command line that is no subcommand or option there."""
    here = click.Context(cli)
    for word in words:
        command = here.command
        if word.startswith("--"):
            if not any(word in (*one.opts, *one.secondary_opts) for one in command.get_params(here)):
                return word
        elif isinstance(command, click.Group):
            below = command.get_command(here, word)
            if below is None:
                return word
            if command.name == "swarm" and word in (
                "run",
                "task",
                "finalize",
                "convert",
            ):  # they pass arguments on
                below = cli if word == "run" else cli.get_command(here, word)
            here = click.Context(below, parent=here)
    return ""


def test_commands_in_the_documents_exist() -> None:
    """With their subcommands and options, in code blocks and in the text."""
    pages = [TOP / "README.md", TOP / "CHANGELOG.md", *(TOP / "docs").glob("*.md")]
    texts = [path.read_text() for path in pages if path.name != "commands.md"]
    fenced = re.findall(r"^```(\w*)\n(.*?)^```$", "\n".join(texts), re.S | re.M)
    blocks = "\n".join(block for language, block in fenced if not language)
    lines = re.findall(r"^rmqcluster ([^#&\n]+)", blocks, re.M) + re.findall(r"`rmqcluster ([^`]+)`", "\n".join(texts))

    assert len(lines) > 100
    assert [line for line in lines if _mistake(line.replace("…", "").split())] == []
    assert _mistake(["swarm", "run", "drain", "2", "--plan"]) == "--plan"
