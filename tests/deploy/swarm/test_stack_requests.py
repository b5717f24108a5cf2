"""What a container does with a request of a later release, and what is done about a container that cannot answer."""

import os
import sys
from types import SimpleNamespace

import pytest

from rmqcluster.base.commands import Here, Shell
from rmqcluster.errors import BrokerUnavailable, ConfigurationError
from rmqcluster.operate import framing
from rmqcluster.operate.backup.brokers import BackupRequest
from rmqcluster.operate.backup.streams import Piped
from rmqcluster.operate.messages.requests import MessageRequest
from rmqcluster.operate.migration.run import MigrationRequest
from rmqcluster.operate.targets import requests
from rmqcluster.operate.targets.request_container import MemberContainer
from rmqcluster.operate.targets.requests import NO_OPERATOR, ContentsRequest, PurgeRequest
from tests.support.backup_rig import memory_broker


def container(place, script):
    """`script` stands in for `docker exec`, and gets the command."""
    (place / "docker").write_text(f"#!/bin/sh\nshift 3\n{script}\n")
    (place / "docker").chmod(0o755)
    engine = SimpleNamespace(program=lambda: str(place / "docker"), program_environment=lambda: os.environ)
    return MemberContainer(engine, "c1")


def earlier_release(place, version, **scripts):
    """A container with only these modules of `rmqcluster.swarm`."""
    (place / "rmqcluster/swarm").mkdir(parents=True)
    (place / "rmqcluster/__init__.py").write_text(f"__version__ = {version!r}")
    for name, source in scripts.items():
        (place / f"rmqcluster/swarm/{name}.py").write_text(source)
    return container(place, f'cd {place}; shift; exec {sys.executable} -S -E "$@"')


@pytest.mark.ci
@pytest.mark.parametrize(
    ("change", "unknown"),
    [
        ({"version": 2, "fields": None}, "version 2 of the requests"),
        ({"kind": "later"}, "the request later"),
        ({"fields": {"older_than": 60}}, "older_than in the request purge"),
    ],
)
def test_what_only_a_later_release_knows_is_refused(tmp_path, monkeypatch, change, unknown):
    monkeypatch.setattr(Here, "shell", Shell(option="--stack fog"))
    monkeypatch.chdir(tmp_path)
    with memory_broker() as broker:
        program = Piped("it", [sys.executable, "-m", requests.MODULE], broker.environment(tmp_path))
        reply = framing.exchange(program, requests.envelope(PurgeRequest()) | change, NO_OPERATOR)

    with pytest.raises(ConfigurationError, match=f"does not know {unknown}. Type:  rmqcluster --stack fog build && "):
        framing.checked(reply)


@pytest.mark.parametrize(
    "request_",
    [BackupRequest("read"), ContentsRequest(), MessageRequest("export", "a"), MigrationRequest("abort")],
    ids=lambda request: type(request).__name__,
)
def test_a_release_without_the_module_has_to_be_updated(tmp_path, request_):
    with pytest.raises(ConfigurationError, match=r"runs an rmqcluster without .* up$"):
        earlier_release(tmp_path, "0.1.0", purge="").ask(request_, NO_OPERATOR)


def test_a_broken_image_is_not_taken_for_an_earlier_release(tmp_path):
    broken = container(tmp_path, "echo \"No module named 'pika'\" >&2; exit 1")

    with pytest.raises(BrokerUnavailable, match="No module named 'pika'"):
        broken.ask(BackupRequest("read"), NO_OPERATOR)


def test_the_scripts_of_the_first_releases_still_answer(tmp_path):
    scripts = {"purge": "print('/ a: not purged'); raise SystemExit(1)", "contents": "print('\\nQUEUE')"}
    member = earlier_release(tmp_path, "0.1.0", **scripts)

    assert member.ask(PurgeRequest(), NO_OPERATOR) == {"queues": None, "is_complete": False, "text": "/ a: not purged"}
    assert member.ask(ContentsRequest(), NO_OPERATOR) == {"text": "QUEUE"}
    with pytest.raises(ConfigurationError, match="cannot plan a purge"):
        member.ask(PurgeRequest(only_plan=True), NO_OPERATOR)
    with pytest.raises(ConfigurationError, match="can only purge every queue"):
        member.ask(PurgeRequest(queues=("a",)), NO_OPERATOR)


def test_a_script_that_finds_no_broker_is_no_result(tmp_path):
    member = earlier_release(tmp_path, "0.9.1", purge="import sys; sys.stderr.write('no broker'); sys.exit(69)")

    with pytest.raises(BrokerUnavailable, match="no broker"):
        member.ask(PurgeRequest(), NO_OPERATOR)
