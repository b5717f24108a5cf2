"""The command line in an empty directory, against a management API in memory."""

import io
import os
from dataclasses import replace

import pytest

from rmqcluster.cli.main import run as run_command
from rmqcluster.operate.command_reports import CommandReport
from rmqcluster.operate.targets import requests
from tests.support.backup_rig import memory_broker


@pytest.fixture
def broker():
    with memory_broker() as found:
        yield found


@pytest.fixture
def history(monkeypatch):
    """The commands that are reported for the history, which no Redis takes here."""
    reports = []
    kind = replace(requests._KINDS[CommandReport], answer=lambda _, report, __: reports.append(report) or {})
    monkeypatch.setitem(requests._KINDS, CommandReport, kind)
    return reports


@pytest.fixture
def run(broker, history, tmp_path, monkeypatch, capsys, request):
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
