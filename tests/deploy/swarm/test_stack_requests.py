"""What a container does with a request of a later release, and what is done about a container that cannot answer."""

import json
import os
import sys

import pytest

from rmqcluster.backups.reading.brokers import BackupRequest
from rmqcluster.base.commands import Here, Shell
from rmqcluster.base.process import programs
from rmqcluster.base.process.streams import Piped
from rmqcluster.deploy import remote
from rmqcluster.deploy.relocation.transfer import MoveAction, MoveRequest
from rmqcluster.errors import BrokerUnavailable, ConfigurationError
from rmqcluster.operate import framing
from rmqcluster.operate.targets import requests
from rmqcluster.operate.targets.requests import NO_OPERATOR, PurgeRequest
from tests.support.backup_rig import memory_broker
from tests.support.common import PATIENCE_SECONDS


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
        program = Piped("it", [sys.executable, "-m", remote.MODULE], broker.environment(tmp_path))
        reply = framing.exchange(program, requests.envelope(PurgeRequest()) | change, NO_OPERATOR)

    with pytest.raises(ConfigurationError, match=f"does not know {unknown}. Type:  rmqcluster --stack fog build && "):
        framing.checked(reply)


def test_a_broken_image_is_reported_with_its_error():
    program = Piped("it", ["sh", "-c", "echo \"No module named 'pika'\" >&2; exit 1"], os.environ)

    with pytest.raises(BrokerUnavailable, match="No module named 'pika'"):
        requests.send(program, BackupRequest("read"), None)


def last_line(*arguments):
    done = programs.run([sys.executable, *arguments], PATIENCE_SECONDS)
    return done.code, done.out.splitlines()[-1]


@pytest.mark.ci
def test_a_job_ends_with_its_answer_or_its_error(tmp_path):
    identity = {"RABBITMQ_NODENAME": "rabbit@a", "RABBITMQ_MNESIA_BASE": str(tmp_path)}
    code, answer = last_line(*remote.job_arguments(MoveRequest(MoveAction.INSPECT, identity=identity)))
    assert (code, json.loads(answer)["role"]) == (0, "nothing")

    code, error = last_line("-m", remote.MODULE, json.dumps({"version": 1, "kind": "later"}))
    assert (code, "does not know the request later" in error) == (1, True)
