"""Django's backend chooses between the project's demo and its variables."""

from dataclasses import replace

import pytest
from test_demo_app import idle  # noqa: F401

from rmqcluster.demo import layout, state
from rmqcluster.demo.state import APP_ROLE, ServiceState
from rmqcluster.django import database
from rmqcluster.process.procfs import myself


@pytest.mark.parametrize(
    ("variable", "condition", "is_chosen"),
    [
        ("POSTGRES_HOST", "running", True),
        ("POSTGRES_PASSWORD", "running", True),
        ("POSTGRES_HOST", "stopped", False),
        ("POSTGRES_HOST", "invalid", False),
        ("RMQCLUSTER_DATABASE_URL", "running", False),
        ("UNRELATED", "stopped", True),
    ],
)
def test_only_our_own_variable_hides_a_running_demo(idle, monkeypatch, variable, condition, is_chosen):  # noqa: F811
    state.save(replace(idle, tasks={"postgres": ServiceState(1, myself() if condition == "running" else None)}))
    idle.secret_file(APP_ROLE).write_text("of-the-demo")
    if condition == "invalid":
        (idle.directory / layout.STATE_FILE).write_text("{")
    monkeypatch.setenv(variable, "of-the-project")
    monkeypatch.setattr(database, "settings", None)
    monkeypatch.setattr(database, "_client", str)
    monkeypatch.setattr(database, "_is_configured", database._is_configured.__wrapped__)

    assert ("of-the-demo" in database.client_of(None)) == is_chosen
