"""Every question before a change names the cluster."""

import io
import re
from pathlib import Path

import click
import pytest

import rmqcluster
from rmqcluster.cli import questions
from rmqcluster.cli.main import cli
from rmqcluster.cli.session import command_options

PACKAGE = Path(rmqcluster.__file__).parent


@pytest.fixture(autouse=True)
def says_no(monkeypatch):
    monkeypatch.setattr("sys.stdin", io.StringIO("n\n"))


def test_nothing_asks_past_the_helper():
    """A password is no consent."""
    asking = re.compile(r"click\.(confirm|confirmation_option|prompt)\((?!.*hide_input)|(?<![\w.])input\(")
    files = {str(path.relative_to(PACKAGE)) for path in PACKAGE.rglob("*.py") if asking.search(path.read_text())}

    assert files == {"cli/questions.py"}


def test_the_cluster_of_the_settings_is_named_by_its_redis(bench, run, cli_redis):
    code, _, err = run("clear")

    assert code == 1
    assert f"Cluster: the one with the prefix rabbitmq in Redis at 127.0.0.1:{cli_redis.port}. Continue?" in err


def test_inside_a_stack_it_is_named(bench, run, monkeypatch):
    monkeypatch.setenv("STACK_OPERATED", "staging")

    assert "Cluster: stack staging. Continue?" in run("clear")[2]


@pytest.mark.parametrize("words", [("--demo", "asking"), ("asking", "--demo")], ids=" ".join)
def test_the_demo_is_named_with_its_directory(run, monkeypatch, tmp_path, words):
    def ask(*_, **__):
        questions.confirm("Continue?")

    with_session, known = click.command("asking")(command_options()(ask)), cli.get_command
    monkeypatch.setattr(cli, "get_command", lambda at, name: with_session if name == "asking" else known(at, name))

    assert run(*words)[:2] == (1, f"Cluster: the demo in {tmp_path}/.demo. Continue? [y/N]: ")


def test_maintenance_commands_ask_through_the_runner():
    asking = re.compile(r"questions\.(confirm|prompt)\(")
    files = {path.name for path in (PACKAGE / "cli" / "maintain").glob("*.py") if asking.search(path.read_text())}

    assert files <= {"backup.py", "migrate.py"}
