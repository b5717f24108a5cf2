"""`init --hosts`, and the commands that end in its directory without reaching a host."""

import re
from pathlib import Path

import pytest

from rmqcluster import assets
from rmqcluster.cli.main import run
from rmqcluster.deploy.hosts import release
from rmqcluster.deploy.hosts.project import HostsProject
from rmqcluster.errors import ExitCode


@pytest.fixture(autouse=True)
def without_ssh(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", str(tmp_path))


@pytest.fixture
def dotenv():
    assert run(["init", "--hosts", "mq1,admin@mq2,mq3"]) == 0
    return Path(".env")


@pytest.mark.parametrize("hosts", ["", "-v", "a;b", "$(a)", "u@-a", "a:22", "a,b", "a,b,u@A", "é"])
def test_a_bad_list_of_hosts_writes_nothing(hosts):
    assert run(["init", "shop", f"--hosts={hosts}"]) == ExitCode.USAGE
    assert not Path("shop").exists()


def test_init_never_changes_the_settings_or_makes_a_stack_of_the_directory(dotenv):
    before = dotenv.read_bytes()

    codes = [run(["init", *options]) for options in (["--hosts=mq1,admin@mq2,mq3"], ["--hosts=mq9"], [])]

    assert codes == [ExitCode.OK, ExitCode.DEGRADED, ExitCode.USAGE]
    assert (dotenv.read_bytes(), dotenv.stat().st_mode & 0o777) == (before, 0o600)


def test_a_cluster_for_production_begins_with_tls_and_quorum_queues():
    assert run(["init", "shop", "--hosts=mq1", "--production", "--no-tasks"]) == 0

    project = HostsProject.read(Path("shop"))
    project.check()
    assert (project.tls, project.variables["RMQCLUSTER_QUORUM_VHOSTS"]) == ("only", "all")


def test_the_settings_of_a_member_gain_only_the_hosts_and_an_id():
    Path(".env").write_text("REDIS_HOST=own\nRABBITMQ_ERLANG_COOKIE=old")

    assert run(["init", "--hosts=mq1"]) == 0

    project = HostsProject.read(Path())
    project.check()
    assert project.member_settings == {"REDIS_HOST": "own", "RABBITMQ_ERLANG_COOKIE": "old"}
    assert not Path("rabbitmq.conf").exists()


@pytest.mark.parametrize(
    ("line", "problem"),
    [
        ("MEMBER_HOSTS=", "MEMBER_HOSTS is not valid"),
        ("MEMBER_HOSTS='mq1", "close its quote"),
        ("RMQCLUSTER_SIZE=5", "5 members need as many hosts"),
        ("REDIS_ON=mq9", "Give one of mq1, mq2, mq3"),
        ("REDIS_HOST=own", "set either REDIS_ON"),
        ("REDIS_PASS=", "needs a password"),
        ("TASKS=1", "no schedulers"),
        ('MQ_APP1_PASS="a\\nb"', "a value of one line"),
        ("", "Install OpenSSH's client"),
    ],
)
def test_a_mistake_in_the_settings(dotenv, capsys, line, problem):
    dotenv.write_text(f"{dotenv.read_text()}{line}\n")

    assert run(["up"]) == ExitCode.CONFIGURATION
    assert problem in capsys.readouterr().err


@pytest.mark.parametrize(
    "command", ["app", "build", "bundle", "dev", "drill", "kill", "render", "show redis", "task list", "ui"]
)
def test_a_command_that_is_not_built_for_hosts_says_so(dotenv, capsys, command):
    assert run(command.split()) == ExitCode.USAGE
    assert f"`{command.split()[0]}` does not work on hosts over ssh. Nothing was done." in capsys.readouterr().err


def test_env_names_the_hosts(dotenv, capsys):
    assert run(["env"]) == 0
    assert "amqps://mq1:5671,amqps://mq2:5671,amqps://mq3:5671" in capsys.readouterr().out


def test_hosts_get_the_libraries_of_the_image():
    of_image = re.findall(r"^([\w-]+)==", (assets.ROOT / "requirements/image.txt").read_text(), re.MULTILINE)

    assert {*release.LIBRARIES, "async-timeout"} == set(of_image)
