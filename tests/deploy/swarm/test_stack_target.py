"""Every make target and every command acts on the cluster that was named, or on none."""

import io
import re
import shlex
import subprocess
from pathlib import Path

import click
import pytest

from rmqcluster.access.session import Session
from rmqcluster.base.commands import Command
from rmqcluster.cli import main
from rmqcluster.cli.jobs import MODULES
from rmqcluster.cli.main import cli
from rmqcluster.cli.swarm import changes
from rmqcluster.deploy.swarm.deploy.inside import Inside
from rmqcluster.operate.purge_point import without_point
from rmqcluster.operate.targets import stack_commands
from rmqcluster.operate.targets.stack import StackTarget
from tests.support.common import PATIENCE_SECONDS
from tests.support.engine_server import EngineServer, Run

TOP = Path(__file__).parents[3]
TARGETS = re.findall(r"^([a-z][a-z-]*):(?!=)", (TOP / "Makefile").read_text(), re.M)
# They reach no cluster, or only those that they make themselves. A new target is held to the rule unless it is here.
OF_NO_CLUSTER = {"help", "setup", "client", "lint", "xref", "bench", "sim", "mutants", "past-faults", "docs", "test"}
OF_NO_CLUSTER |= {f"test-{name}" for name in ("slow", "smoke", "versions", "matrix", "page", "swarm", "release", "all")}
OF_NO_CLUSTER |= {"demo-setup", "tools", "test-quick", "test-contract", "test-equivalence", "sim-backups"}
OF_A_CLUSTER = [target for target in TARGETS if target not in OF_NO_CLUSTER]
SIGNS = {
    "swarm": r"-m rmqcluster --stack \. |--target 'swarm'",
    "demo": r"-m rmqcluster --demo |--target 'demo'",
}


def make(*words: str, **environment: str) -> subprocess.CompletedProcess[str]:
    """Only prints what it would run."""
    installed = ["-o", "setup", "-o", "client", "-o", "demo-setup"]
    argv = ["make", "--no-print-directory", "-C", str(TOP), "-n", *installed, *words]
    variables = {"PATH": "/usr/local/bin:/usr/bin:/bin", **environment}
    return subprocess.run(argv, capture_output=True, text=True, timeout=PATIENCE_SECONDS, check=False, env=variables)


def reached(*words: str, **environment: str) -> set[str]:
    done = make(*words, **environment)
    clusters = {name for name, sign in SIGNS.items() if re.search(sign, done.stdout)}
    if not clusters:
        assert (done.returncode, done.stdout) == (2, "")
        assert "Nothing was done" in done.stderr
    return clusters


@pytest.mark.ci
@pytest.mark.parametrize("target", OF_A_CLUSTER)
def test_a_target_reaches_the_named_cluster_or_none(target: str) -> None:
    (usual,) = reached(target)

    assert reached(target, f"TARGET={usual}") == {usual}
    assert reached(target, "TARGET=demo") <= {"demo"}
    assert reached(target, TARGET="demo") <= {"demo"}
    assert reached(target, "TARGET=swarm") <= {"swarm"}
    assert reached(target, "DEMO_DIR=other") <= {"demo"}
    assert reached(target, "STACK=other") | reached(target, "ENV_FILE=other") <= {"swarm"}
    assert not reached(target, "TARGET=demo", "STACK=other") | reached(target, "TARGET=dmeo")


@pytest.mark.parametrize("wrong", ["TARGET=Demo", "TARGET=demo swarm", "target=demo", "DEMO=1", "PLAN=1", "QUEUE=a"])
def test_a_purge_ignores_nothing_that_would_limit_it(wrong: str) -> None:
    assert not reached("rabbitmq-purge", "YES=1", wrong)


def test_make_says_what_to_type_instead() -> None:
    assert "rmqcluster --help" in make("up", "PLAN=1").stderr
    assert "TARGET=demo or TARGET=swarm" in make("up", TARGET="dmeo").stderr


def test_only_what_was_typed_for_make_is_refused() -> None:
    assert reached("up", "PLAN=0", QUEUE="mine") == {"swarm"}
    assert reached("demo", STACK="exported") == {"demo"}
    assert make("lint", TARGET="x86_64-linux-gnu").returncode == 0


@pytest.mark.parametrize("cluster", [[], ["TARGET=demo"]])
def test_make_down_is_the_command_that_keeps_the_data(cluster: list[str]) -> None:
    assert make("down", "YES=1", *cluster).stdout.split()[-2:] == ["down", "--yes"]


def test_a_recipe_acts_on_the_stack_whatever_the_settings_name(deployed: EngineServer, run: Run) -> None:
    words = shlex.split(make("down", "YES=1", "STACK=shop").stdout)[3:]

    code, out, _ = run(*words, REDIS_URL="redis://127.0.0.1:1", STACK="shop", **deployed.environment)

    assert code == 0
    assert "stack shop is down" in out


def commands(group: click.Group, path: tuple[str, ...] = ()) -> dict[tuple[str, ...], click.Command]:
    context, leaves = click.Context(group), {}
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        leaves |= commands(command, (*path, name)) if isinstance(command, click.Group) else {(*path, name): command}
    return leaves


COMMANDS = commands(cli)
WITH_SESSION = {path for path, command in COMMANDS.items() if any("--demo" in one.opts for one in command.params)}
NOT_FOR_DEMO = [path for path in COMMANDS if path not in WITH_SESSION and path != ("completion",)]


@pytest.mark.usefixtures("run")
@pytest.mark.parametrize("path", NOT_FOR_DEMO, ids=" ".join)
def test_a_command_that_cannot_use_the_demo_refuses_it(path, monkeypatch, capsys) -> None:
    monkeypatch.setattr(COMMANDS[path], "callback", lambda **_: pytest.fail("it ran"))

    assert main.run(["--demo", *path]) == 64
    said = capsys.readouterr().err
    assert "--demo names the demo" in said
    advised = said.rpartition(":  rmqcluster ")[2].removeprefix("--demo ").split()
    assert advised[0] in {"--help", *MODULES}
    assert main.run([*path, "--demo"]) == 64


@pytest.mark.usefixtures("run")
@pytest.mark.parametrize("path", sorted(WITH_SESSION), ids=" ".join)
def test_every_other_command_gets_the_demo_from_either_place(path, monkeypatch) -> None:
    class Chosen(Exception):
        """Ends the command before it does anything."""

    def choose(_: Session, demo: bool = False) -> None:
        raise Chosen(demo)

    monkeypatch.setattr(Session, "__init__", choose)
    for parameter in COMMANDS[path].params:
        monkeypatch.setattr(parameter, "required", False)
    for words in (["--demo", *path], [*path, "--demo"]):
        with pytest.raises(Chosen, match="True"):
            main.run(words)


@pytest.mark.parametrize("command", ["purge --all", "redis-flush", "postgres-drop-db"])
def test_a_command_for_the_demo_leaves_the_stack_alone(deployed: EngineServer, run: Run, command: str) -> None:
    assert run("--demo", *command.split(), "--yes", **deployed.environment)[0] != 0
    assert run("--demo", "--stack", ".", *command.split(), "--yes")[0] == 64
    assert run(*command.split(), "--yes", TARGET="demo")[0] == 64
    assert deployed.asked == []


def test_a_misspelt_env_file_does_not_mean_the_default_stack(deployed: EngineServer, run: Run) -> None:
    code, _, err = run("down", "--yes", ENV_FILE="stagign.env", **deployed.environment)

    assert (code, deployed.asked) == (78, [])
    assert "stagign.env is missing" in err
    assert run("logs", "nothing", STACK="fog")[0] == 64, "it got as far as the stack's services"


def test_the_env_file_of_a_stack_is_not_passed_over_for_dotenv(run: Run, monkeypatch, capsys) -> None:
    monkeypatch.setattr(Session, "settings", property(lambda _: pytest.fail("it read .env")))
    for name in (".env", "staging.env"):
        Path(name).write_text("RABBITMQ_ERLANG_COOKIE=a\n")
    monkeypatch.setenv("ENV_FILE", "staging.env")

    assert main.run(["clear", "--yes"]) == 69
    assert "no Docker engine answers" in capsys.readouterr().err


@pytest.fixture
def passed(deployed: EngineServer, run: Run, monkeypatch: pytest.MonkeyPatch):
    """What `rmqcluster` gets inside the stack."""
    calls = []
    monkeypatch.setattr(Inside, "attach_to", lambda _, container, argv, **__: calls.append(argv[1:]) or 0)
    monkeypatch.setattr(changes, "deployed_members", lambda _: [])
    monkeypatch.setattr(stack_commands, "services_of", lambda *_: ["rabbitmq1"])

    def call(line: str) -> list[str]:
        assert run(*shlex.split(line), **deployed.environment)[0] == 0
        return calls.pop()

    return call


@pytest.mark.parametrize("name", ["orders", "--all", "--demo", "--help", "-q", "--", "a b"])
def test_a_printed_command_keeps_its_names_on_the_way_into_the_stack(passed, name: str) -> None:
    words = Command.naming("convert", name, vhost="/fog").words

    assert passed(words) == ["convert", "--vhost=/fog", "--", name]


@pytest.mark.parametrize("command", ["restart", "purge --all", "down", "clean", "redis-flush", "postgres-drop-db"])
def test_a_question_names_the_stack(deployed: EngineServer, run: Run, monkeypatch, command: str) -> None:
    monkeypatch.setattr("sys.stdin", io.StringIO("n\n"))
    monkeypatch.setattr(changes, "deployed_members", lambda _: ["rabbitmq1"])
    monkeypatch.setattr(StackTarget, "ask", lambda *_: {"text": "", "queues": [], **without_point("there is none")})

    code, _, err = run(*command.split(), **deployed.environment)

    assert (code, deployed.changes) == (1, [])
    assert "Cluster: stack fog. " in err


def test_a_command_inside_the_stack_learns_its_name(deployed: EngineServer, run: Run, monkeypatch, tmp_path) -> None:
    (tmp_path / "docker").write_text(f'#!/bin/sh\necho "$@" >{tmp_path}/arguments\n')
    (tmp_path / "docker").chmod(0o755)

    assert run("clear", PATH=str(tmp_path), STACK="staging", **deployed.environment)[0] == 0
    arguments = (tmp_path / "arguments").read_text()
    assert arguments.startswith("exec -i --env=STACK_OPERATED=staging ")
    assert arguments.endswith(" c1 rmqcluster clear\n")
