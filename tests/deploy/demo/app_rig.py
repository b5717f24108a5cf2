"""A demo for an application, and programs that submit its tasks."""

import json
import os
import tempfile
from dataclasses import replace
from pathlib import Path

import pytest

from rmqcluster import __version__
from rmqcluster.base.process.procfs import identify
from rmqcluster.deploy.demo import acts, layout, state, tasks
from rmqcluster.deploy.demo.state import APP_ROLE
from rmqcluster.tasks import Tasks
from tests.support.common import PATIENCE_SECONDS

JOBS = "from rmqcluster.tasks import task\n@task({})\ndef job(): pass\n"


@pytest.fixture
def idle(monkeypatch, returned_ports, needs_erlang, needs_redis):
    """A demo whose only member seems to run."""
    with tempfile.TemporaryDirectory(prefix="rmq demo's ") as name:
        Path(name).chmod(0o755)
        made = acts.create(Path(name) / ".demo", 1, layout.find_owner(), {})
        made = made.with_node(replace(made.node(1), supervisor=identify(os.getpid()), release=__version__))
        state.save(made)
        monkeypatch.chdir(name)
        monkeypatch.delenv(layout.DIRECTORY_VARIABLE, raising=False)
        yield made


def as_application(demo):
    return tasks.url_as(demo.state, tasks.APP_USER, demo.state.secret_file(APP_ROLE).read_text().strip())


def result(demo, name, *arguments):
    with Tasks(as_application(demo)) as client:
        return client.wait(client.submit(name, json.dumps(arguments)), PATIENCE_SECONDS)
