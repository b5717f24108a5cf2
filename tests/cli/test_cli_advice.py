"""A command that a message names works as printed, also on the demo and without a checkout."""

import ast
import os
import re
import shlex
import shutil
import subprocess
import sys
from itertools import pairwise
from pathlib import Path

import click
import pytest

import rmqcluster
from rmqcluster.base import commands
from rmqcluster.base.commands import Command, Here, Shell, from_member
from rmqcluster.cli import shell
from rmqcluster.cli.main import cli
from rmqcluster.operate.targets.local import DemoTarget
from tests.support.common import PATIENCE_SECONDS
from tests.support.printed_commands import commands_in

PACKAGE = Path(rmqcluster.__file__).parent
ADVICE = (Command("revive rmq2@localhost"), Command("status"), Command("history", "NO_COLOR=1"))
# A member's errors reach the operator as text, through `from_member`.
OF_MEMBERS = ("broker/", "client/", "cluster/core/", "cluster/store/")
NOT_ADVICE = {"cli/demo/parts.py", "deploy/swarm/deploy/inside.py"}  # they speak of the shell that they open


@pytest.fixture(scope="module")
def sources():
    """The syntax nodes of each file of the product."""
    return {file: list(ast.walk(ast.parse(file.read_text()))) for file in PACKAGE.rglob("*.py")}


@pytest.fixture(scope="module")
def texts(sources):
    return list(strings(sources))


def strings(sources):
    """Every string of the product that is no docstring, with its file."""
    for file, nodes in sources.items():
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
        ("rmqcluster --demo status", None),
    ],
)
def test_only_commands_are_changed_in_what_a_member_wrote(monkeypatch, text, printed):
    monkeypatch.setattr(shutil, "which", lambda name, path=None: f"/usr/bin/{name}")
    shell.choose_shell(DemoTarget())
    assert from_member(text) == (printed or text)


@pytest.mark.parametrize("own", [Shell(program="python -m rmqcluster"), Shell("STACK=a ")], ids=lambda own: own.prefix)
def test_a_command_that_is_written_for_the_shell_stays_as_it_is(own):
    printed = from_member("DO rmqcluster resume", own)
    assert printed == f"DO {own.prefix} resume"
    assert from_member(printed, own) == printed


@pytest.mark.ci
@pytest.mark.parametrize("advice", ADVICE, ids=str)
def test_a_command_finds_the_program_and_the_demo_from_any_directory(monkeypatch, tmp_path, advice):
    """It gets as far as the demo's record, which is broken here so that nothing is started."""
    directory = tmp_path / "it's my demo"
    directory.mkdir()
    (directory / "state.json").write_text("[]")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", os.defpath)
    monkeypatch.setenv("DEMO_DIR", str(directory))
    shell.choose_shell(DemoTarget())
    printed = str(advice)
    assert from_member(printed) == printed

    done = subprocess.run(["sh", "-c", printed], env={"PATH": os.defpath}, capture_output=True, text=True, check=False)
    assert f"{directory}/state.json is invalid" in done.stderr


def advised(sources):
    """The words of every `Command(…)` in the product, with its file. `1` stands for each value in an f-string."""
    for file, nodes in sources.items():
        continued = {id(call) for node in nodes if isinstance(node, ast.JoinedStr) for call in before_arguments(node)}
        for node in nodes:
            maker = ast.unparse(node.func) if isinstance(node, ast.Call) and node.args else ""
            if maker.removesuffix(".naming") not in ("Command", "DemoCommand", "DeployCommand"):
                continue
            first = node.args[0]
            for words in [first.body, first.orelse] if isinstance(first, ast.IfExp) else [first]:
                parts = words.values if isinstance(words, ast.JoinedStr) else [words]
                if isinstance(parts[0], ast.Constant):  # else the verb is not known before it runs
                    text = "".join(part.value if isinstance(part, ast.Constant) else "1" for part in parts)
                    has_values = maker.endswith(".naming") or len(parts) > 1 or id(node) in continued
                    yield str(file.relative_to(PACKAGE)), text, has_values


def before_arguments(sentence):
    """The values of an f-string that are followed by another value, or by a placeholder such as FILE."""
    for value, following in pairwise(sentence.values):
        if isinstance(following, ast.Constant) and re.match(r" ($|[A-Z]+\b)", following.value):
            yield value.value


def why_refused(words, *, has_values):
    """What the real command line has against the words; "" if nothing. Values are not checked: they are examples."""
    command, arguments, context = cli, shlex.split(words), click.Context(cli)
    while isinstance(command, click.Group) and arguments and not arguments[0].startswith("-"):
        name, *arguments = arguments
        if (command := command.get_command(context, name)) is None:
            return f"no command {name}"
    try:
        given, extra, _ = command.make_parser(click.Context(command)).parse_args(arguments)
    except click.UsageError as error:
        return error.format_message()
    if has_values:  # a value may stand for several words, or for none
        return ""
    missing = [one.name for one in command.params if one.required and not isinstance(given.get(one.name), str | tuple)]
    return f"extra {extra}, missing {missing}" if extra or missing else ""


@pytest.mark.parametrize("words", ["swarm status", "no-such-verb", "task nothing", "status --no", "revive", "resume 1"])
def test_the_check_of_advice_refuses_what_cannot_be_typed(words):
    assert why_refused(words, has_values=False)


@pytest.mark.ci
def test_every_advised_command_parses(sources):
    advice = set(advised(sources))
    assert {"clear --identity", "task accept-empty", "forget 1"} <= {words for _, words, _ in advice}
    refusals = {
        (file, words, has_values): why_refused(words, has_values=has_values) for file, words, has_values in advice
    }
    assert {advice: why for advice, why in refusals.items() if why} == {}


def ends_in_command(node, variables):
    """`variables` are the names of those that hold a command."""
    match node:
        case ast.Name(name):
            return name in variables or isinstance(getattr(commands, name, None), Command | commands.Chain)
        case ast.FormattedValue(last) | ast.JoinedStr([*_, last]) | ast.Call(ast.Name("str" | "Advice"), [*_, last]):
            return ends_in_command(last, variables)
        case ast.IfExp(_, first, second):
            return ends_in_command(first, variables) or ends_in_command(second, variables)
        case ast.Call(maker):
            return ast.unparse(maker).removesuffix(".naming") in ("Command", "DemoCommand", "DeployCommand", "Chain")
    return False


def command_variables(nodes):
    """Those that may hold a command after these nodes, each with the indentation of its assignment."""
    variables = {}
    for node in sorted(nodes, key=lambda node: node.lineno):
        match node:
            case ast.Assign([ast.Tuple(targets)], ast.Tuple(values)):
                pairs = zip(targets, values, strict=False)
            case ast.Assign([target], value) | ast.AnnAssign(target, _, value) | ast.NamedExpr(target, value):
                pairs = [(target, value)]
            case _:
                continue
        for target, value in pairs:
            if ends_in_command(value, variables):
                variables[ast.unparse(target)] = node.col_offset
            elif node.col_offset < variables.get(ast.unparse(target), 0):  # it replaces what a branch has assigned
                del variables[ast.unparse(target)]
    return variables


def before_punctuation(node):
    is_advice = isinstance(node, ast.Call) and ast.unparse(node.func) == "Advice"
    for part, following in pairwise(node.args if is_advice else node.values if isinstance(node, ast.JoinedStr) else ()):
        text = following.values[0] if isinstance(following, ast.JoinedStr) else following
        if isinstance(text, ast.Constant) and re.match(r'[,.;:]|\)(?!")', text.value):
            yield part


def touched_lines(tree):
    """The lines in which punctuation follows a command."""
    module = tree.body
    for scope in (inner for outer in module for inner in (outer.body if isinstance(outer, ast.ClassDef) else [outer])):
        nodes = list(ast.walk(scope))
        for part in (part for node in nodes for part in before_punctuation(node)):
            earlier = [node for node in nodes if getattr(node, "end_lineno", part.lineno) < part.lineno]
            if ends_in_command(part, command_variables([*module, *earlier])):
                yield part.lineno


@pytest.mark.parametrize(
    "source",
    [
        "f'{UP}.'",
        "Advice(Command.naming('convert', queue), ', then')",
        "AGAIN = Command('up')\ndef advise(): return f'({AGAIN})'",
        "def advise():\n first, second = 1, Command('up')\n return Advice(second, ', then')",
        "def advise():\n fix = f'type {UP}' if is_down else ''\n return f'{fix}; then wait'",
    ],
)
def test_the_check_of_punctuation_follows_a_command_into_a_variable(source):
    assert list(touched_lines(ast.parse(source)))


@pytest.mark.ci
def test_no_punctuation_touches_the_end_of_a_command(sources):
    """It would be copied with the last word."""
    touched = [(file.relative_to(PACKAGE), line) for file, nodes in sources.items() for line in touched_lines(nodes[0])]
    assert touched == []


@pytest.mark.ci
def test_no_message_has_another_spelling(texts):
    targets = "|".join(re.findall(r"^([a-z][\w-]*):", (PACKAGE.parent / "Makefile").read_text(), re.MULTILINE))
    other = re.compile(rf"\(on Swarm: (?!up$)|\bmake ({targets})(?![\w-])|rmqcluster (swarm|demo) [a-z]")
    assert [(str(file), text) for file, text in texts if other.search(text)] == []


@pytest.mark.ci
def test_a_message_names_a_command_by_its_record_unless_it_is_a_members_error(texts):
    assert {
        str(file) for file, text in texts if commands_in(text) and not str(file).startswith(OF_MEMBERS)
    } <= NOT_ADVICE


@pytest.mark.ci
def test_no_command_is_written_out_before_the_shell_is_chosen():
    program = """
import django.conf, importlib, pkgutil, rmqcluster, rmqcluster.base.commands
rmqcluster.base.commands.Here.shell = None
django.conf.settings.configure(INSTALLED_APPS=["rmqcluster.django"])
django.setup()
for module in pkgutil.walk_packages(rmqcluster.__path__, "rmqcluster."):
    if "migrations" not in module.name:
        importlib.import_module(module.name)
"""
    subprocess.run([sys.executable, "-c", program], cwd=PACKAGE.parent, check=True)


NAMES = ("orders", "--all", "-q", "--", "", "two words", "it's", "$(id)`id`;*", "a\nb", "\x1b[2J'\\7!", "é\u202e")


def as_bash_reads(line):
    done = subprocess.run(
        ["bash", "-c", f"printf '%s\\0' {line}"], capture_output=True, check=True, timeout=PATIENCE_SECONDS
    )
    return done.stdout.decode().split("\0")[:-1]


@pytest.mark.parametrize("name", NAMES, ids=ascii)
def test_a_name_in_a_printed_command_arrives_as_that_name(name):
    printed = str(Command.naming("convert --plan", name, vhost=name))
    assert printed.isprintable()

    _, verb, *arguments = as_bash_reads(printed)
    given = cli.get_command(click.Context(cli), verb).make_context(verb, arguments).params
    assert (given["queues"], given["vhost"], given["only_plan"]) == ((name,), name, True)
