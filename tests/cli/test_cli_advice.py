"""A command that a message names works as printed, also on the demo and without a checkout."""

import ast
import os
import re
import subprocess
import sys
from pathlib import Path

import click
import pytest

import rmqcluster
from rmqcluster import commands
from rmqcluster.cli import shell
from rmqcluster.cli.main import MODULES, cli
from rmqcluster.commands import FINALIZE, Command, Here, Make, Shell, from_member

PACKAGE = Path(rmqcluster.__file__).parent
ADVICE = (Command("revive rmq2@localhost"), Make("status"), Make("demo-start", NODE=2), Make("demo", TLS=1))
# What they write reaches the operator as text, through `from_member`.
OF_MEMBERS = ("agent", "broker", "client", "core", "rules", "status", "store")
# They speak of another place than this shell, or name a connection.
NOT_ADVICE = {"cli/watch/logs.py", "swarm/deploy/inside.py", "swarm/deploy/rotation.py", "tasks/storage/database.py"}


def texts():
    """Every string of the product that is no docstring, with its file."""
    for file in PACKAGE.rglob("*.py"):
        nodes = list(ast.walk(ast.parse(file.read_text())))
        docstrings = {id(node.value) for node in nodes if isinstance(node, ast.Expr)}
        for node in nodes:
            if isinstance(node, ast.Constant) and isinstance(node.value, str) and id(node) not in docstrings:
                yield file.relative_to(PACKAGE), node.value


@pytest.fixture(autouse=True)
def own_shell(monkeypatch):
    monkeypatch.delenv("DEMO_DIR", raising=False)
    monkeypatch.setattr(Here, "shell", Shell())


@pytest.mark.parametrize(
    ("text", "printed"),
    [
        ("DO rmqcluster revive rmq2@localhost", "DO rmqcluster --demo revive rmq2@localhost"),
        ("`rmqcluster finalize`; a queue make up", "`rmqcluster --demo finalize`; a queue make up"),
        ("rmqcluster did not found it; make its volume writable", None),
        ("on Swarm: rmqcluster swarm scale", None),
        ("rmqcluster --demo status", None),
    ],
)
def test_only_commands_are_changed_in_what_a_member_wrote(monkeypatch, text, printed):
    monkeypatch.setattr(shell.shutil, "which", lambda name: f"/usr/bin/{name}")
    shell.choose_shell(for_demo=True)
    assert from_member(text) == (printed or text)


def test_in_a_checkout_the_demo_has_make_targets(monkeypatch):
    monkeypatch.chdir(PACKAGE.parent)
    assert (str(Make("status")), str(FINALIZE)) == ("make status", "rmqcluster finalize")
    shell.choose_shell(for_demo=True)
    assert (str(Make("status")), str(Make("demo-status"))) == ("make status TARGET=demo", "make demo-status")


@pytest.mark.parametrize("advice", ADVICE, ids=str)
def test_a_command_finds_the_program_and_the_demo_from_any_directory(monkeypatch, tmp_path, advice):
    """It gets as far as the demo's record, which is broken here so that nothing is started."""
    directory = tmp_path / "it's my demo"
    directory.mkdir()
    (directory / "state.json").write_text("[]")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", os.defpath)
    monkeypatch.setenv("DEMO_DIR", str(directory))
    shell.choose_shell(for_demo=True)
    printed = str(advice)
    assert from_member(printed) == printed

    done = subprocess.run(["sh", "-c", printed], env={"PATH": os.defpath}, capture_output=True, text=True, check=False)
    assert f"{directory}/state.json is invalid" in done.stderr


def test_a_message_names_a_command_by_its_record_unless_a_member_writes_it():
    verbs = "|".join(MODULES.keys() - {"demo", "swarm", "scheduler", "worker", "bus", "entrypoint"})
    for file, text in texts():
        assert not re.search(rf"\bmake ({'|'.join(commands.ON_STACK)})(?![\w-])", text), file
        named = set(re.findall(rf"(?<![\w/.-])rmqcluster ({verbs})(?![\w-])", text))
        if file.parts[0] in OF_MEMBERS:
            assert named <= {*commands.ADVISED, "doctor"}, file
        else:
            assert not named or str(file) in NOT_ADVICE, file
    assert set(commands.ADVISED) <= MODULES.keys()


def test_no_command_is_written_out_before_the_shell_is_chosen():
    program = """
import importlib, pkgutil, rmqcluster, rmqcluster.commands
rmqcluster.commands.Here.shell = None
for module in pkgutil.walk_packages(rmqcluster.__path__, "rmqcluster."):
    if "migrations" not in module.name:
        importlib.import_module(module.name)
"""
    subprocess.run([sys.executable, "-c", program], cwd=PACKAGE.parent, check=True)


NAMES = ("orders", "--all", "-q", "--", "", "two words", "it's", "$(id)`id`;*", "a\nb", "\x1b[2J'\\7!", "é\u202e")


def as_bash_reads(line):
    done = subprocess.run(["bash", "-c", f"printf '%s\\0' {line}"], capture_output=True, check=True, timeout=20)
    return done.stdout.decode().split("\0")[:-1]


@pytest.mark.parametrize("name", NAMES, ids=ascii)
def test_a_name_in_a_printed_command_arrives_as_that_name(name):
    printed = str(Command.naming("convert --plan", name, vhost=name))
    assert printed.isprintable()

    _, verb, *arguments = as_bash_reads(printed)
    given = cli.get_command(click.Context(cli), verb).make_context(verb, arguments).params
    assert (given["queues"], given["vhost"], given["only_plan"]) == ((name,), name, True)
