"""`app` with a `pyproject.toml` and an env file."""

import os
import socket
import stat
from pathlib import Path
from unittest.mock import Mock

import pytest

from rmqcluster.cli.main import run
from rmqcluster.deploy.demo import tasks
from rmqcluster.deploy.demo.state import APP_ROLE
from rmqcluster.errors import OperationRefused
from tests.deploy.demo.app_rig import JOBS as TASK
from tests.deploy.demo.app_rig import idle, result  # noqa: F401 - a fixture
from tests.support.clusters.typed_demo import typed_demo

PYPROJECT = '[project]\nname = "shop"\nversion = "1.2"\ndependencies = ["itsdangerous", "rmqcluster[tasks]"]\n'
PACKAGE_DATA = '[tool.setuptools.package-data]\nshop = ["*"]\n'
JOBS = """
import os
from importlib.metadata import version
import itsdangerous
from rmqcluster.tasks import Tasks, task

KEY, tasks = os.environ["KEY"], Tasks()

@task(retries=0)
def child():
    return [KEY[::-1], version("shop"), sorted(set(os.listdir(os.path.dirname(__file__))) - {"__pycache__"})]

@task(retries=0)
def parent():
    print(KEY, os.environ["RMQCLUSTER_DATABASE_URL"])
    return [tasks.rows("select current_user as name")[0]["name"], *tasks.result(tasks.submit(child), 60)]
"""


def write(place, files):
    for name, text in files.items():
        (place / name).parent.mkdir(parents=True, exist_ok=True)
        (place / name).write_text(text)


@pytest.mark.ci
@pytest.mark.parametrize("module", ["jobs.py", "src/jobs.py"])
def test_a_project_that_does_not_build_is_imported_as_it_is(idle, capsys, module):  # noqa: F811
    pyproject = '[build-system]\nrequires = []\nbuild-backend = "absent"'
    write(Path(), {"pyproject.toml": pyproject, module: "raise ValueError('is imported')"})

    assert run(["--demo", "app", "jobs"]) == 78
    said = capsys.readouterr()
    assert ("does not build" in said.out, "ValueError: is imported" in said.err) == (True, True)


def test_a_connection_that_the_import_leaves_open_is_warned_of_once(idle, capsys, monkeypatch):  # noqa: F811
    monkeypatch.setattr("rmqcluster.deploy.demo.app._switch", Mock(side_effect=OperationRefused("no servers here")))
    with socket.create_server(("127.0.0.1", 0)) as listener:
        connect = f"import socket\nKEPT = socket.create_connection({listener.getsockname()})\n"
        Path("jobs.py").write_text(connect + TASK.format(""))

        assert run(["--demo", "app", "jobs"]) == 1
        warning = f"leave connections open (127.0.0.1 port {listener.getsockname()[1]})"
        assert capsys.readouterr().out.count(warning) == 1


@pytest.mark.broker
@pytest.mark.slow
@pytest.mark.timeout(600)
def test_a_src_layout_with_variables_submits_a_subtask(tmp_path):
    files = {"pyproject.toml": PYPROJECT + PACKAGE_DATA, "src/shop/jobs.py": JOBS, "src/shop/server.key": "x"}
    write(tmp_path, files | {"src/shop/production": "KEY=canary-one\nPOSTGRES_HOST=the-applications"})
    with typed_demo(1) as demo:
        demo.cwd = tmp_path
        demo.run("--demo", "app", "shop.jobs", "--env-file", "src/shop/production")
        outcome = result(demo, "parent")

        assert outcome.output == b'["app","eno-yranac","1.2",["jobs.py"]]', outcome
        assert sorted(os.listdir(tmp_path)) == ["pyproject.toml", "src"]
        assert stat.S_IMODE(tasks.env_file_of(demo.state, demo.state.app).stat().st_mode) == 0o600
        shown = demo.run("task", "logs", outcome.task, "--demo") + (demo.state.directory / "worker1.log").read_text()
        assert "*** ***" in shown
        assert demo.state.secret_file(APP_ROLE).read_text().strip() not in shown

        assert demo.json("--demo", "up", "--plan")["steps"] == []
        write(tmp_path, {"src/shop/production": "KEY=canary-two"})
        assert "production: changed" in demo.run("--demo", "up")
        assert b"owt-yranac" in result(demo, "parent").output
        assert "installing" not in demo.run("--demo", "app", "shop.jobs")
        assert b"owt-yranac" in result(demo, "parent").output
