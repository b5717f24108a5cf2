"""One row of the table decides how a setting is loaded, whether it is shown, and which services get it."""

import json
import re
import shutil
import subprocess
import sys
import typing
from pathlib import Path
from types import UnionType

import pytest

from rmqcluster.base.config import table
from rmqcluster.base.config.settings import Secret
from rmqcluster.deploy.swarm.facts import BACKUP_ROLE, BROKER_ROLE, SCHEDULER_ROLE, WORKER_ROLE

TOP = Path(__file__).parents[3]
EXAMPLE = (TOP / ".env.example").read_text()
ROWS = """
_policy.shown("RMQCLUSTER_TRIAL_SECONDS", "5", parse.seconds(1, 60), services=MEMBERS)
_general.masked("RMQCLUSTER_TRIAL_USER", None, parse.user, services=MEMBERS + WORKERS)
_general.secret("RMQCLUSTER_TRIAL_KEY", None, parse.password, services=MEMBERS)
"""
GIVEN = {"RMQCLUSTER_TRIAL_SECONDS": "9", "RMQCLUSTER_TRIAL_USER": "tester", "RMQCLUSTER_TRIAL_KEY": "canary-key"}
# Renders the stack for each set of variables, and loads what its first member would have.
PROGRAM = """
import json, sys
from pathlib import Path
from rmqcluster.base.config.load import load
from rmqcluster.errors import ConfigurationError
from rmqcluster.deploy.swarm.project import settings, wanted

def outcome(variables):
    project = wanted.find(Path(sys.argv[1]), variables)
    stack = project.render()
    secrets = {key: project.variables[name] for key, name in project.secret_variables().items()}
    try:
        member = load(settings._of_member(stack["services"]["rabbitmq1"], secrets), None, hostname="rabbitmq1")
    except ConfigurationError as error:
        return str(error)
    values = [member.policy.trial_seconds, member.trial_user, member.trial_key and member.trial_key.value]
    return {"stack": stack, "values": values, "shown": dict(member.effective)}

print(json.dumps([outcome(variables) for variables in json.loads(sys.argv[2])]))
"""


def insert(path, before, text):
    source = path.read_text()
    assert source.count(before) == 1
    path.write_text(source.replace(before, text + before))


@pytest.fixture(scope="module")
def outcomes(tmp_path_factory):
    """Of a copy of the program with three more rows and their fields, and the stack's files of an earlier release."""
    top = tmp_path_factory.mktemp("trial")
    package = shutil.copytree(TOP / "rmqcluster", top / "rmqcluster")
    insert(package / "base/config/table.py", "\nROWS = ", ROWS)
    insert(package / "base/config/policy.py", "    frozen_seconds: float", "    trial_seconds: float = 5.0\n")
    fields = "    trial_user: str | None = None\n    trial_key: Secret | None = None\n"
    insert(package / "base/config/settings.py", "    http_port: int", fields)
    place = shutil.copytree(package / "assets", top / "stack")
    shutil.copytree(TOP / "tests/deploy/swarm/released", place, dirs_exist_ok=True)
    (place / ".env").write_text(re.sub(r"(?m)^(\w+)=$", r"\1=filled-with-sixteen", EXAMPLE))
    cases = {
        "unset": {},
        "default": {"RMQCLUSTER_TRIAL_SECONDS": "5"},
        "given": GIVEN,
        "wrong": {"RMQCLUSTER_TRIAL_SECONDS": "61"},
    }
    command = [sys.executable, "-c", PROGRAM, str(place), json.dumps(list(cases.values()))]
    printed = subprocess.run(command, cwd=top, stdout=subprocess.PIPE, check=True, timeout=120).stdout
    return dict(zip(cases, json.loads(printed), strict=True))


@pytest.mark.ci
def test_a_new_row_reaches_its_services(outcomes):
    """A secret does so as a file."""
    stack = outcomes["given"]["stack"]
    reached = {
        name: [variable.removeprefix("RMQCLUSTER_TRIAL_") for variable in service["environment"] if "TRIAL" in variable]
        for name, service in stack["services"].items()
    }

    assert reached == {
        **{f"rabbitmq{number}": ["SECONDS", "USER", "KEY_FILE"] for number in (1, 2, 3)},
        **{f"worker-{tier}": ["USER"] for tier in ("small", "medium", "large")},
        **{name: [] for name in ("scheduler", "redis", "postgres", "rabbitmq-proxy", "rabbitmq-backup")},
    }
    assert "canary" not in json.dumps(stack)


def test_a_new_row_is_loaded_within_its_bounds(outcomes):
    assert outcomes["given"]["values"] == [9, "tester", "canary-key"]
    assert outcomes["unset"]["values"] == [5, None, None]
    assert outcomes["wrong"].startswith('RMQCLUSTER_TRIAL_SECONDS: "61" is not allowed; give a number of seconds')


def test_a_new_row_is_shown_or_masked_as_it_says(outcomes):
    assert [outcomes["given"]["shown"][name] for name in GIVEN] == ["9", "****", "****"]
    assert [outcomes["unset"]["shown"][name] for name in GIVEN] == ["5", None, None]


def test_a_new_row_changes_no_stack_until_it_is_set(outcomes):
    """That would restart the brokers, and an older image would refuse the name."""
    assert "trial" not in json.dumps(outcomes["unset"]["stack"]).lower()
    assert outcomes["default"]["stack"] == outcomes["unset"]["stack"]


def test_each_row_gives_its_field_the_declared_type():
    """A type checker cannot see this."""
    examples = dict(re.findall(r"(?m)^#?([A-Z][A-Z0-9_]*)=(.+)$", EXAMPLE))
    examples |= dict.fromkeys((table.TLS_CA.name, table.TLS_CERT.name, table.TLS_KEY.name), "/file.pem")
    examples |= dict.fromkeys((table.TLS_PUBLIC_CERT.name, table.TLS_PUBLIC_KEY.name), "/file.pem")
    for row in (row for row in table.SETTINGS if row.record):
        hint = typing.get_type_hints(row.record)[row.field]
        kinds = typing.get_args(hint) if isinstance(hint, UnionType) else (hint,)
        value = Secret("") if row.secret else row.parse(row.default or examples.get(row.name, "1"))

        assert isinstance(value, tuple(typing.get_origin(kind) or kind for kind in kinds)), row.name


def test_no_two_rows_fill_one_field():
    fields = [(row.record, row.field) for row in table.SETTINGS if row.record]
    assert len(set(fields)) == len(fields)


def test_rows_name_roles_of_the_stack():
    roles = {role for row in table.ROWS.values() for role in row.services}
    assert roles == {BROKER_ROLE, SCHEDULER_ROLE, WORKER_ROLE, BACKUP_ROLE}
