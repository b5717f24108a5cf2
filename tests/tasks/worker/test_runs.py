"""The environment of one run."""

from pathlib import Path
from types import SimpleNamespace

import pytest

from rmqcluster.tasks.application.app_env import with_database
from rmqcluster.tasks.worker.home import Home
from rmqcluster.tasks.worker.runs import variables_of


@pytest.mark.parametrize(
    ("environment", "secrets", "url"),
    [
        ((), (), "postgresql://app:given@db/tasks"),
        (("POSTGRES_USER=mine",), ("postgres_password",), ""),
        (("RMQCLUSTER_DATABASE_URL_FILE=/run/mine",), (), ""),
        (("RMQCLUSTER_DATABASE_URL=mine",), (), "mine"),
    ],
)
def test_a_definitions_own_database_outranks_the_workers(environment, secrets, url):
    provided = with_database({}, "postgresql://app@db/tasks", "given")
    home = Home("worker", Path("/tasks"), Path("/place"), None, environment=provided)

    variables = variables_of(SimpleNamespace(environment=environment, secrets=secrets), home, Path("/here"))

    assert variables["RMQCLUSTER_DATABASE_URL"] == url
