"""What `.env` gives workers and schedulers, with today's files and with those of a release."""

from dataclasses import replace

import pytest

from rmqcluster.deploy.swarm.engine import specs
from rmqcluster.deploy.swarm.facts import Image
from rmqcluster.deploy.swarm.images import names as images
from rmqcluster.deploy.swarm.project import tls_wiring
from rmqcluster.deploy.swarm.project import wanted as project
from rmqcluster.deploy.swarm.project.wanted import Project
from rmqcluster.errors import ConfigurationError, OperationRefused
from tests.deploy.swarm.deploy.rollout_rig import Operator, swarm  # noqa: F401 - a fixture
from tests.deploy.swarm.deploy.workers_rig import with_secrets
from tests.deploy.swarm.stack_fakes import task
from tests.deploy.swarm.stack_places import GIVEN, add, assert_docker_takes, edit, made

WORKERS = ("worker-large", "worker-medium", "worker-small")
DRAIN = "RMQCLUSTER_WORKER_DRAIN_SECONDS"


def render(place, **variables):
    return Project(place, GIVEN | {"TASKS": "1"} | variables).render()


@pytest.mark.parametrize(
    ("released", "variables", "seconds"),
    [
        (False, {}, 3600),
        (False, {"WORKER_DRAIN": "0"}, 0),
        (True, {"WORKER_DRAIN": "1h30m"}, 5400),
        (True, {"WORKER_APP": "shop.jobs"}, 3600),
    ],
)
def test_the_grace_period_outlasts_the_drain(tmp_path, released, variables, seconds):
    services = render(made(tmp_path, released=released), **variables)["services"]

    for name in WORKERS:
        assert services[name]["environment"][DRAIN] == str(seconds)
        assert services[name]["stop_grace_period"] == f"{seconds + 30}s"
        assert services[name]["deploy"]["update_config"]["order"] == "start-first"
        assert services[name]["hostname"].startswith(f"{name}.{{{{")
    assert services["scheduler"]["stop_grace_period"] == "15s"
    assert services["scheduler"]["deploy"]["update_config"]["order"] == "stop-first"


def test_the_order_in_todays_file_is_the_operators(tmp_path):
    edit(made(tmp_path) / "compose.tasks.yml", "order: start-first", "order: stop-first")

    assert render(tmp_path)["services"]["worker-small"]["deploy"]["update_config"]["order"] == "stop-first"


@pytest.mark.parametrize(("name", "value"), [("WORKER_DRAIN", "soon"), ("WORKER_APP", "shop/jobs.py")])
def test_a_bad_value_is_named(tmp_path, name, value):
    with pytest.raises(ConfigurationError, match=f'^{name}: "{value}" is not allowed'):
        render(made(tmp_path), **{name: value})


@pytest.mark.parametrize("released", [False, True])
def test_an_app_with_secrets_and_a_role(tmp_path, released):
    with_secrets(made(tmp_path, released=released), api_key="canary-of-a-task", **{".hidden": "x"})
    add(tmp_path, services="web: {image: web, secrets: [postgres_app_pass]}")
    variables = {"WORKER_APP": "a.b c", "WORKER_SECRETS": "keys", "MQ_SCHEDULER_USER": "boss"}
    stack = render(tmp_path, **variables, POSTGRES_APP_PASS="canary-of-the-role", POSTGRES_APP_USER="shop")
    scheduler = stack["services"]["scheduler"]

    for worker in map(stack["services"].get, WORKERS):
        assert worker["environment"]["RMQCLUSTER_WORKER_APP"] == "a.b,c"
        assert worker["environment"]["RMQCLUSTER_SCHEDULER_USER"] == "boss"
        assert worker["secrets"][1:] == [
            {"source": "postgres_app_pass", "target": "postgres_app_pass", "mode": 0o400},
            {"source": "tasks.api_key", "target": "tasks/api_key", "mode": 0o400},
        ]
    assert scheduler["environment"]["POSTGRES_APP_PASSWORD_FILE"] == "/run/secrets/postgres_app_pass"
    assert scheduler["environment"]["POSTGRES_APP_USER"] == "shop"
    assert "postgres_app_pass" in scheduler["secrets"]
    assert "canary-of-a" not in repr(stack)
    assert "canary-of-the" not in repr(stack)
    assert_docker_takes(stack, tmp_path)


@pytest.mark.parametrize(
    ("files", "words"),
    [
        ({"api key": "x"}, "cannot name a secret"),
        ({"api_key": ""}, "has 0 bytes"),
        ({"api_key": "x" * 600_000}, "has 600000 bytes"),
        ({"api_key": "x", "API-KEY": "y"}, r"would both be \$API_KEY"),
    ],
)
def test_secrets_that_cannot_be_deployed(tmp_path, files, words):
    with pytest.raises(ConfigurationError, match=words):
        render(with_secrets(made(tmp_path), **files), WORKER_SECRETS="keys")


def test_a_file_that_names_the_image_itself_is_told_what_to_write(tmp_path):
    edit(made(tmp_path) / "compose.tasks.yml", "${WORKER_IMAGE:-rmqcluster:latest}", "mine:1")

    with pytest.raises(ConfigurationError, match=r"Write `image: \$\{WORKER_IMAGE\}` there"):
        render(tmp_path, WORKER_APP="jobs")


@pytest.mark.parametrize(("app", "name"), [("", "mine:1"), ("jobs", "rmqcluster-app:shop")])
def test_the_workers_image(app, name):
    variables = {"STACK": "shop", "WORKER_IMAGE": "mine:1", "WORKER_APP": app}
    chosen, _ = images.choose(variables, Image, has_tasks=True)

    assert [one.name for one in chosen if one.variable == "WORKER_IMAGE"] == [name]


@pytest.mark.ci
def test_secrets_change_only_where_their_directory_is(swarm, tmp_path):  # noqa: F811
    operator = Operator(swarm, with_secrets(made(tmp_path), api_key="canary-one"))
    operator.up(TASKS="1", WORKER_SECRETS="keys")
    with_secrets(tmp_path, api_key="canary-two", other="canary-three")

    assert operator.up(TASKS="1", WORKER_SECRETS="keys") == [f"deploy {name}" for name in WORKERS]
    assert [line for line in operator.said if line.startswith("worker-small: ")] == [
        "worker-small: task secret api_key: changed",
        "worker-small: task secret other: added",
    ]
    assert "canary" not in repr((operator.said, swarm.there))
    with pytest.raises(OperationRefused, match=r"has task secrets, and \.env has no WORKER_SECRETS"):
        operator.up(TASKS="1")
    with pytest.raises(ConfigurationError, match="the workers would lose their secrets"):
        operator.up(TASKS="1", WORKER_SECRETS="elsewhere")
    (tmp_path / "empty").mkdir()
    operator.up(TASKS="1", WORKER_SECRETS="empty")
    assert "worker-small: task secret api_key: removed" in operator.said


def test_an_older_env_gets_the_roles_password_from_env(run, tmp_path):
    place = made(tmp_path / "project", released=True)
    (place / ".env").write_text("".join(f"{name}={value}\n" for name, value in (GIVEN | {"TASKS": "1"}).items()))

    assert project.find(place, {}).without_secrets() == []
    assert "got random values for POSTGRES_APP_PASS;" in run("init")[1]
    assert project.find(place, {}).warnings == ()
    assert "postgres_app_pass" in project.find(place, {}).render()["services"]["scheduler"]["secrets"]


def test_an_old_worker_that_a_paused_update_has_left_is_stopped(swarm, tmp_path, monkeypatch):  # noqa: F811
    """As when a host got the image only after Swarm had tried it there."""
    operator = Operator(swarm, made(tmp_path))
    operator.up(TASKS="1")
    swarm.there["worker-small"] = replace(swarm.there["worker-small"], update="paused")
    swarm.running["worker-small"] = [task("new"), task("old")]
    monkeypatch.setattr(specs, "resume", lambda _, key: swarm.running[key.removeprefix("id-")].pop())

    assert operator.up(TASKS="1") == []
    assert swarm.running["worker-small"] == [task("new")]


APP = {"WORKER_APP": "jobs", "POSTGRES_APP_PASS": "canary-of-the-role"}


@pytest.mark.parametrize("released", [False, True])
def test_variables_and_the_roles_password_are_secrets_for_root(tmp_path, released):
    (made(tmp_path, released=released) / "vars").write_text("KEY=canary-of-the-file")
    stack = render(tmp_path, **APP, WORKER_ENV_FILE="vars")

    for worker in map(stack["services"].get, WORKERS):
        assert worker["secrets"][1:] == [
            {"source": key, "target": key, "mode": 0o400} for key in ("postgres_app_pass", "worker_env_file")
        ]
        assert worker["environment"]["RMQCLUSTER_WORKER_ENV_FILE"] == "/run/secrets/worker_env_file"
        assert worker["environment"]["POSTGRES_APP_PASSWORD_FILE"] == "/run/secrets/postgres_app_pass"
    assert "canary-of-the" not in repr(stack)
    assert_docker_takes(stack, tmp_path)


@pytest.mark.parametrize(
    ("variables", "address"),
    [
        ({}, "app@postgres:5432/schedulerdb"),
        ({"POSTGRES_HOST": "db.example", "POSTGRES_DB": "a b", "POSTGRES_APP_USER": "me"}, "me@db.example:5432/a%20b"),
        ({"RMQCLUSTER_DATABASE_URL": "postgres://a:b@db/x?password=c&sslmode=require"}, "app@db/x?sslmode=require"),
        ({"RMQCLUSTER_DATABASE_URL": "host=db password=c"}, None),
        ({"POSTGRES_APP_PASS": ""}, None),
        ({"WORKER_APP": ""}, None),
    ],
)
def test_where_tasks_submit_tasks(tmp_path, variables, address):
    worker = render(made(tmp_path), **APP | variables)["services"]["worker-small"]

    assert worker["environment"].get("RMQCLUSTER_WORKER_DATABASE") == (address and f"postgresql://{address}")
    assert len(worker["secrets"]) == (2 if address else 1)


@pytest.mark.ci
def test_a_changed_env_file_restarts_the_workers_and_a_lost_one_nothing(swarm, tmp_path):  # noqa: F811
    operator, file, variables = Operator(swarm, made(tmp_path)), tmp_path / "vars", {"WORKER_ENV_FILE": "vars"}
    file.write_text("KEY=canary-one")
    operator.up(TASKS="1", **variables)
    file.write_text("KEY=canary-two")

    assert operator.up(TASKS="1", **variables) == [f"deploy {name}" for name in WORKERS]
    assert "worker-small: secret WORKER_ENV_FILE: changed" in operator.said
    assert "canary" not in repr((operator.said, swarm.there))
    with pytest.raises(OperationRefused, match=r"\.env has no WORKER_ENV_FILE"):
        operator.up(TASKS="1")
    with pytest.raises(ConfigurationError, match="the workers would lose their variables"):
        operator.up(TASKS="1", WORKER_ENV_FILE="elsewhere")
    file.write_text("")
    assert operator.up(TASKS="1", **variables) == [f"deploy {name}" for name in WORKERS]


def test_tasks_verify_the_stacks_postgres_under_tls(tmp_path):
    worker = render(made(tmp_path), **APP)["services"]["worker-small"]
    tls_wiring._client("worker-small", worker, has_postgres=True)

    assert worker["environment"]["RMQCLUSTER_WORKER_DATABASE"].endswith(
        "/schedulerdb?sslmode=verify-full&sslrootcert=/run/secrets/tls_ca"
    )
