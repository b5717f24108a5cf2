"""The file of `--env-file`: what it may hold, what is masked, and the imports that read it."""

import os
import subprocess
import sys

import pytest

from rmqcluster.errors import ConfigurationError
from rmqcluster.tasks.application import app_env

URL = "RMQCLUSTER_DATABASE_URL"
JOBS = """
import os
from rmqcluster.tasks import task
@task(retries=int(os.environ["RETRIES"]))
def job(): pass
"""


def test_values_are_literal():
    content = b"\xef\xbb\xbf# note\r\nexport A=$B # why\r\n\r\nKEY='one\r\ntwo'\r\nEMPTY=\r\n"

    assert app_env.parse(content, "f") == {"A": "$B", "KEY": "one\ntwo", "EMPTY": ""}


@pytest.mark.parametrize(
    "line",
    ["canary", "CANARY", "canary-1 canary", "A='canary", "TMPDIR=canary", "A=canary\udcff", "A=" + "canary" * 11_000],
    ids=lambda line: ascii(line[:16]),
)
def test_a_bad_line_is_refused_by_its_number_alone(line):
    with pytest.raises(ConfigurationError, match=r"^f: line 3 [^\n]*$") as refusal:
        app_env.parse(f"B=1\n\n{line}\nC=2\n".encode(errors="surrogateescape"), "f")
    assert "canary" not in str(refusal.value).lower()


def test_a_stacks_own_file_is_refused():
    with pytest.raises(ConfigurationError, match="the cluster's own secrets"):
        app_env.parse(b"RABBITMQ_ERLANG_COOKIE=canary", "f")


def test_only_what_could_be_a_secret_is_masked():
    variables = {"DEBUG": "1", "DJANGO_SETTINGS_MODULE": "shop.settings", "DB": "pg://me:pass%2Fword@db/x"}

    assert app_env.secret_values(variables) == ["pg://me:pass%2Fword@db/x", "pass%2Fword", "pass/word"]


def test_a_short_password_is_masked_too():
    variables = {"DB_PASSWORD": "hunter2", "PIN_KEY": "4711", "A": "x://:abcde@b", "USE_TOKEN": "True", "HOST": "redis"}

    assert app_env.secret_values(variables) == ["x://:abcde@b", "hunter2", "4711", "abcde"]


def test_the_applications_own_database_url_wins():
    assert app_env.with_database({}, "postgresql://app@db/x", "a@b")[URL] == "postgresql://app:a%40b@db/x"
    for own in ({URL: "mine"}, {f"{URL}_FILE": "/mine"}):
        assert app_env.with_database(own, "postgresql://app@db/x", "a") == own | {app_env.CONNECT_LATER: "1"}


def test_the_command_keeps_its_own_variables(monkeypatch):
    monkeypatch.setenv(URL, "the command's")
    with app_env.applied({URL: "the tasks'", "ONLY_MEANWHILE": "1"}):
        assert os.environ[URL] == "the tasks'"
    assert (os.environ[URL], "ONLY_MEANWHILE" in os.environ) == ("the command's", False)


def printed(place, jobs, variables):
    (place / "jobs.py").write_text(jobs)
    argv = [sys.executable, "-m", "rmqcluster", "task", "definitions", "print", "--app=jobs", "--env-file=-"]
    return subprocess.run(argv, input=variables, cwd=place, capture_output=True, text=True, timeout=60, check=False)


@pytest.mark.ci
def test_definitions_are_read_with_the_variables_and_django(tmp_path):
    (tmp_path / "settings.py").write_text("INSTALLED_APPS = ['django.contrib.contenttypes']")
    jobs = f"import django.contrib.contenttypes.models\n{JOBS}"
    done = printed(tmp_path, jobs, "RETRIES=7\nDJANGO_SETTINGS_MODULE=settings")

    assert "retries = 7" in done.stdout, done.stderr


@pytest.mark.ci
def test_a_module_may_make_a_client_where_there_is_no_database(tmp_path):
    done = printed(
        tmp_path, f"from rmqcluster.tasks import Tasks\ntasks = Tasks()\n{JOBS}", f"RETRIES=7\n{URL}=host={tmp_path}"
    )

    assert ("retries = 7" in done.stdout, done.stderr) == (True, "")


def test_an_imports_error_shows_no_part_of_a_value(tmp_path):
    done = printed(tmp_path, "import os\nraise ValueError(os.environ['KEY'])", f"KEY={'canary' * 500}")

    assert ("ValueError: ***" in done.stderr, "canary" in done.stderr) == (True, False)
