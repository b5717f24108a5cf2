"""For a stack, a command's own line runs in one of its containers."""

import pytest

from rmqcluster.cli import forwarding, main
from rmqcluster.operate.targets.stack_commands import SentFile


@pytest.fixture
def forwarded(monkeypatch):
    def run(*arguments):
        calls = []
        monkeypatch.setattr(forwarding, "forward", lambda _, *call: calls.append(call) or 7)
        assert main.run(arguments) == 7
        return calls[0]

    monkeypatch.delenv("STACK", raising=False)
    return run


@pytest.mark.parametrize("typed", ["--stack shop queues --json", "queues --stack=shop --json"])
def test_the_choice_of_the_cluster_stays_outside(forwarded, typed):
    assert forwarded(*typed.split()) == (["queues", "--json"], "rabbitmq")


def test_a_name_never_becomes_an_option(forwarded):
    line, _ = forwarded("--stack", "shop", "convert", "--vhost", "--yes", "--plan", "--", "--all", "convert")

    assert line == ["convert", "--vhost=--yes", "--plan", "--", "--all", "convert"]


def test_a_stack_may_be_named_like_the_command(forwarded):
    assert forwarded("--stack", "queues", "queues")[0] == ["queues"]


def test_a_file_is_read_on_this_host(forwarded, tmp_path):
    (tmp_path / "edited.json").write_text("{}")
    line, _ = forwarded("--stack", "shop", "provision", "--file", str(tmp_path / "edited.json"))

    assert line == ["provision", SentFile("edited.json", b"{}", "--file=")]


def test_tasks_go_to_a_scheduler(forwarded):
    assert forwarded("--stack", "shop", "task", "summary") == (["task", "summary"], "scheduler")


@pytest.mark.parametrize(("module", "words"), [("drill", "drill"), ("bus", "bus peers")])
def test_an_applications_servers_win_over_a_stacks_directory(monkeypatch, tmp_path, module, words):
    """They need no Redis, so none is named."""
    (tmp_path / "compose.yml").write_text("services:\n  rabbitmq1:\n    deploy: {labels: {rmqcluster.role: broker}}\n")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("RMQCLUSTER_SERVERS", "amqp://127.0.0.1:1")

    def end_before_connecting(_session):
        raise SystemExit(7)

    chooser = {"drill": "servers_of", "bus": "bus_of"}[module]
    monkeypatch.setattr(f"rmqcluster.cli.applications.{module}.{chooser}", end_before_connecting)

    assert main.run(words.split()) == 7
