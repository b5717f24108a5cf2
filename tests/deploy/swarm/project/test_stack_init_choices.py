"""The short `.env` of `init`, and the options that shape it."""

import shlex
from pathlib import Path

import pytest

from rmqcluster.cli import main
from rmqcluster.deploy.swarm import build_settings
from rmqcluster.deploy.swarm.compose import stack_file
from rmqcluster.deploy.swarm.project import environment, wanted
from tests.support.checklist import PUBLISHED_PORTS

pytestmark = pytest.mark.usefixtures("run")
DOTENV = Path(".env")
OPTIONS = ["--single-host", "--quorum-vhosts", "all", "--no-tasks"]


def test_the_options_decide_what_is_built_and_deployed() -> None:
    assert main.run(["init", *OPTIONS]) == 0
    project = wanted.find(Path.cwd(), {})
    stack = project.render()
    member = stack["services"]["rabbitmq2"]
    build = build_settings.settings(project)

    assert project.warnings == ()
    assert set(stack["services"]) == {*(f"rabbitmq{end}" for end in (1, 2, 3, "-proxy", "-backup")), "redis"}
    assert member["deploy"]["placement"]["constraints"] == [wanted.ON_ANY_MANAGER]
    assert member["environment"]["RMQCLUSTER_QUORUM_VHOSTS"] == "all"
    assert (build["PARTS"], build["TASKS"], build["HAS_APP"]) == ("broker redis proxy", "", "")
    assert DOTENV.read_text().count("\nTASKS=") == 1
    published = shlex.split(PUBLISHED_PORTS)[1]
    assert published not in stack_file.text(stack)
    assert f"{published}: 15672\n" in stack_file.text(project.having({"PUBLISH_CONSOLES": "1"}).render())
    assert project.having({"TASKS": "1", "POSTGRES": "yes"}).without_secrets() == []


@pytest.mark.ci
def test_options_that_an_existing_file_meets_are_accepted() -> None:
    main.run(["init", *OPTIONS])
    environment.set_values(DOTENV, {"SINGLE_HOST": "yes", "TASKS": ""})
    before = DOTENV.read_bytes()

    assert main.run(["init", *OPTIONS]) == 0
    assert DOTENV.read_bytes() == before


@pytest.mark.parametrize(
    ("option", "lines"),
    [
        ("--single-host", "SINGLE_HOST=1"),
        ("--quorum-vhosts=all", "RMQCLUSTER_QUORUM_VHOSTS=all"),
        ("--production", "TLS=1 and RMQCLUSTER_QUORUM_VHOSTS=all"),
        ("--registry=example.org/mq", "REGISTRY=example.org/mq"),
        ("--no-tasks", "TASKS=no and POSTGRES=no"),
    ],
)
def test_an_option_never_changes_an_existing_file(option: str, lines: str, capsys) -> None:
    DOTENV.write_text("TASKS=1\n")

    assert main.run(["init", "--overwrite", option]) == 1
    assert f"Nothing was done. Set {lines} in it" in capsys.readouterr().err
    assert (list(Path().iterdir()), DOTENV.read_text()) == ([DOTENV], "TASKS=1\n")


@pytest.mark.parametrize("names", ["", "all,shop", "shop,", "shop\nTLS=1"])
def test_wrong_virtual_hosts_write_nothing(names: str) -> None:
    assert main.run(["init", "--quorum-vhosts", names]) == 64
    assert list(Path().iterdir()) == []


@pytest.mark.parametrize(
    ("words", "tls", "vhosts"),
    [
        ("init", "1", "all"),
        ("init --hosts=mq1", "1", "all"),
        ("init --production --quorum-vhosts=shop", "1", "shop"),
        ("init --no-production", "off", "none"),
        ("init --no-production --hosts=mq1", "off", "none"),
        ("init --no-production --quorum-vhosts=shop", "off", "shop"),
    ],
)
def test_a_new_cluster_has_tls_and_quorum_queues_unless_they_are_declined(words: str, tls: str, vhosts: str) -> None:
    assert main.run(words.split()) == 0
    written = environment.read(DOTENV, {})

    assert (written["TLS"], written["RMQCLUSTER_QUORUM_VHOSTS"]) == (tls, vhosts)


def test_declining_them_gives_no_warning() -> None:
    assert main.run(["init", "--no-production", "--registry=example.org:5000/mq"]) == 0
    project = wanted.find(Path.cwd(), {})

    assert (project.warnings, project.uses_tls, project.variables["REGISTRY"]) == ((), False, "example.org:5000/mq")


@pytest.mark.parametrize("options", [[], ["--no-production"]])
def test_a_file_without_those_lines_does_not_gain_them(options: list[str]) -> None:
    main.run(["init"])
    lines = DOTENV.read_text().splitlines(keepends=True)
    former = "".join(line for line in lines if not line.startswith(("TLS=", "RMQCLUSTER_QUORUM_VHOSTS=")))
    DOTENV.write_text(former)

    assert main.run(["init", *options]) == 0
    assert DOTENV.read_text() == former


@pytest.mark.parametrize("options", [["--production"], ["--single-host"], ["--production", "--single-host"]])
def test_production_on_a_single_host_gets_a_warning(options: list[str], capsys: pytest.CaptureFixture[str]) -> None:
    assert main.run(["init", *options]) == 0
    assert ("warning: with --single-host" in capsys.readouterr().err) == (len(options) == 2)


@pytest.mark.parametrize("registry", ["", "https://example.org", "example.org/Shop", "example.org\nTLS=0"])
def test_a_wrong_registry_writes_nothing(registry: str) -> None:
    assert main.run(["init", "--registry", registry]) == 64
    assert list(Path().iterdir()) == []


def test_a_name_stays_text() -> None:
    names = r"it's #1 $HOME \1,é"

    assert main.run(["init", "--quorum-vhosts", names]) == 0
    assert environment.read(DOTENV, {})["RMQCLUSTER_QUORUM_VHOSTS"] == names


@pytest.mark.ci
def test_a_long_file_deploys_the_same_and_stays_long() -> None:
    main.run(["init"])
    values = environment.read(DOTENV, {})
    of_short_file = wanted.find(Path.cwd(), {}).render()
    example = Path(".env.example").read_text().splitlines()
    long_text = "".join(f"{line}{values.get(line[:-1], '')}\n" for line in example)
    DOTENV.write_text(long_text)

    assert main.run(["init", "--overwrite"]) == 0
    assert DOTENV.read_text() == long_text
    assert wanted.find(Path.cwd(), {}).render() == of_short_file
