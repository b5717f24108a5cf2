"""The command line in an empty directory, against a management API in memory."""

import io
import os

import pytest

from rmqcluster.cli.main import run as run_command
from tests.support.backup_rig import memory_broker


@pytest.fixture
def broker():
    with memory_broker() as found:
        yield found


@pytest.fixture
def run(broker, tmp_path, monkeypatch, capsys, request):
    """Gives the exit code and all output, which never has a secret. Nobody answers a question.

    A management API shows no messages. So backups go without them, unless the test has a fixture `queues` for those.
    """
    for name in list(os.environ):
        if name.startswith(("RMQCLUSTER_", "REDIS_", "RABBITMQ_", "MQ_", "POSTGRES_", "PG")):
            monkeypatch.delenv(name)
    for name, value in broker.environment(tmp_path).items():
        monkeypatch.setenv(name, value)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("sys.stdin", io.StringIO())

    def call(*words):
        if words[0] == "backup" and "list" not in words and "queues" not in request.fixturenames:
            words = ("backup", "--no-messages", *words[1:])
        capsys.readouterr()
        code = run_command(words)
        said = capsys.readouterr()
        assert "canary" not in said.out + said.err
        return code, said.out if "--json" in words and not code else said.out + said.err

    return call
