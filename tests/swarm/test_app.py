"""The example's functions on a Swarm of one host: deployed, used by a service of the user's, and replaced."""

import json
import re
import shutil
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from rmqcluster.deploy.swarm.deploy.inside import postgres_tool
from rmqcluster.deploy.swarm.images.app_context import TASKS_EXTRA
from tests.support.common import wait_until
from tests.support.swarm import engine_suite
from tests.support.swarm.images import IMAGE, PROJECT, Images
from tests.support.swarm.stack import MAKE_SECONDS, SERVE_SECONDS, WHOLE_SECONDS, Stack
from tests.support.swarm.swarms import Swarm

KEY = "canary-of-the-task"
DRAINED_SECONDS = 25  # longer than any worker of a release was given
MORE = """
import os, time
from pathlib import Path
from rmqcluster.tasks import task

VERSION = 1

@task(retries=0)
def until_told() -> int:
    while not Path("/tmp/go").exists():
        time.sleep(0.2)
    return VERSION

@task
def endless() -> None:
    time.sleep(3000)

@task
def look() -> list:
    return [VERSION, os.access("/run/secrets/tasks/api_key", os.R_OK), sorted(os.listdir("/app"))]
"""
ORDERS = """
import os
from decimal import Decimal
from importlib.metadata import version
from django.conf import settings
from django.core.management import call_command
from billing.jobs import gross
from billing.models import Invoice
from rmqcluster.tasks import Tasks, task

@task(retries=0)
def order() -> list:
    call_command("migrate", run_syncdb=True, verbosity=0)
    print("key:", settings.SECRET_KEY, os.environ["RMQCLUSTER_DATABASE_URL"])
    with Tasks() as tasks:
        total = tasks.result(tasks.submit(gross, Invoice.objects.create(net="100.10").id, Decimal("0.19")), 60)
        role = tasks.rows("select current_user as name")[0]["name"]
    readable = [os.access(f"/run/secrets/{name}", os.R_OK) for name in ("worker_env_file", "postgres_app_pass")]
    return [str(total), role, version("billing"), readable, settings.SECRET_KEY[-1]]
"""
PYPROJECT = """
[build-system]
requires = ["setuptools"]
build-backend = "setuptools.build_meta"
[project]
name = "billing"
version = "1.2"
dependencies = {}
"""
VARIABLES = """
DJANGO_SETTINGS_MODULE=billing.settings
DB_HOST=postgres
DB_PORT=5432
DB_NAME=billing
DB_USER=billing
DB_PASSWORD=canary-of-the-file
SECRET_KEY=canary-of-the-file-{}
"""
WEB = """
services:
  web:
    image: ${WORKER_IMAGE}
    entrypoint: [sleep, infinity]
    stop_signal: SIGKILL
    networks: [fog-network]
    deploy: {endpoint_mode: dnsrr}
    secrets: [postgres_app_pass]
    environment: {POSTGRES_USER: app, POSTGRES_PASSWORD_FILE: /run/secrets/postgres_app_pass}
"""

pytestmark = [
    pytest.mark.timeout(900),
    pytest.mark.skipif(bool(engine_suite.SUITE), reason="the hosts get pip only from the classic builder's cache"),
]


class Shop:
    def __init__(self, swarm: Swarm, top: Path) -> None:
        self.stack, self.host = Stack(swarm, top, RMQCLUSTER_SIZE="1"), swarm.manager
        self.code, self.place = top / "shop", top / "fog"

    def swarm(self, *words: str, code: int = 0) -> str:
        done = self.stack.run_swarm(*words, directory=self.place)
        assert done.returncode == code, f"swarm {' '.join(words)}:\n{done.stdout}{done.stderr}"
        return done.stdout + done.stderr

    def ask(self, expression: str, imports: str = "from shop.jobs import *; from shop.more import *"):
        """As the web application, with the applications' role."""
        program = (
            f"import json; from rmqcluster.tasks import Tasks\n{imports}\n"
            f"with Tasks() as tasks: print(json.dumps({expression}))"
        )
        web = self.stack.container("web", self.host)
        return json.loads(self.host.docker("exec", web, "python3", "-c", program, seconds=WHOLE_SECONDS))

    def show(self, task: str) -> dict:
        return json.loads(self.swarm("task", "show", task, "--json"))["task"]

    def start(self, function: str) -> str:
        task = self.ask(f"tasks.submit({function})")
        wait_until(lambda: self.show(task)["state"] == "running", SERVE_SECONDS, f"{function} runs")
        return task

    def download(self, code: Path, *requirements: str) -> None:
        """The hosts reach no index, so a project brings its wheels."""
        python = self.host.docker("run", "--rm", "--network=none", "--entrypoint=python3", IMAGE, "-V").split()[1]
        download = ["download", "-q", "--only-binary=:all:", f"--python-version={python}", f"--dest={code / 'wheels'}"]
        subprocess.run([sys.executable, "-m", "pip", *download, *requirements], check=True, timeout=300)

    def workers(self) -> list[str]:
        return self.host.docker("ps", "--quiet", "--filter", "name=fog_worker").split()


@pytest.fixture(scope="module")
def shop(single: Swarm, tmp_path_factory: pytest.TempPathFactory) -> Shop:
    found = Shop(single, tmp_path_factory.mktemp("app"))
    code, requirements = found.code, found.code / "requirements.txt"
    shutil.copytree(PROJECT / "tests/examples/shop", code)
    found.download(code, "-r", str(requirements), *TASKS_EXTRA)
    ours = "rmqcluster[tasks] @ git+https://example.invalid/rmqcluster.git"
    requirements.write_text(f"--no-index\n--find-links wheels\n{ours}\n{requirements.read_text()}")
    (code / "shop/more.py").write_text(MORE)
    (code / "shop/more.py").chmod(0o600)
    (code / ".env").write_text(f"API_KEY={KEY}\n")
    (code / "keys").mkdir()
    (code / "keys/api_key").write_text(f"{KEY}\n")
    found.place.mkdir()
    found.swarm("init", ".")
    compose = found.place / "compose.yml"
    compose.write_text(compose.read_text().replace("\nservices:\n", WEB))
    found.swarm("app", "shop.jobs", "shop.more", "--from", "../shop", "--secrets", "../shop/keys")
    return found


def test_a_function_with_a_dependency_and_a_secret_runs_over_200_inputs(shop: Shop) -> None:
    links = shop.ask("tasks.gather(tasks.map(download_link, range(200)), timeout=120)")
    tokens = shop.ask(f"[URLSafeSerializer({KEY!r}).dumps(order) for order in range(200)]")

    assert links == [f"https://shop.example/download/{token}" for token in tokens]
    assert shop.ask("tasks.result(tasks.submit(look), 60)") == [1, False, ["shop", "wheels"]]
    assert "worker-small.manager1" in shop.swarm("task", "workers")
    services = shop.host.docker("service", "ls", "--quiet").split()
    assert KEY not in shop.host.docker("service", "inspect", *services) + shop.swarm("logs", "--per-service")


def test_the_same_code_changes_nothing_and_broken_code_neither(shop: Shop) -> None:
    before = shop.workers(), shop.stack.env_file.read_text(), shop.host.docker("images", "-q", "rmqcluster-app")
    requirements = shop.code / "requirements.txt"
    text = requirements.read_text()

    (shop.code / "broken.py").write_text("import missing_package\n")
    assert "missing_package" in shop.swarm("app", "broken", code=78)
    (shop.code / "broken.py").unlink()
    requirements.write_text(f"{text}click==7.0\n")
    assert re.search(r"constraint\) click>=", shop.swarm("app", "shop.jobs", code=1))
    requirements.write_text(text)
    assert "the running stack is up to date" in shop.swarm("app", "shop.jobs", "shop.more")
    assert before == (
        shop.workers(),
        shop.stack.env_file.read_text(),
        shop.host.docker("images", "-q", "rmqcluster-app"),
    )


def test_a_redeploy_lets_a_running_task_finish(shop: Shop, tmp_path: Path) -> None:
    task, old, log = shop.start("until_told"), shop.workers(), tmp_path / "said"
    (shop.code / "shop/more.py").write_text(MORE.replace("VERSION = 1", "VERSION = 2"))
    (shop.code / "keys/api_key").write_text("another")
    command = f"cd {shop.place} && exec {sys.executable} -m rmqcluster app shop.jobs shop.more >{log} 2>&1"
    variables = {"ENV_FILE": str(shop.stack.env_file), "SINGLE_HOST": "1", "RMQCLUSTER_SIZE": "1"}
    log.touch()

    with ThreadPoolExecutor() as pool:
        run = pool.submit(shop.host.run, "sh", "-c", command, seconds=MAKE_SECONDS, environment=variables)
        try:
            wait_until(lambda: task in log.read_text() or run.done(), WHOLE_SECONDS, "it names the task")
            ends_at = time.monotonic() + DRAINED_SECONDS
            assert shop.ask("tasks.result(tasks.submit(look), 60)")[0] == 2
            assert "is being changed" in shop.swarm("up", code=75)
            wait_until(lambda: time.monotonic() > ends_at, 2 * DRAINED_SECONDS, "the task has gone on")
            assert not run.done()
        finally:
            for container in old:
                shop.host.run("docker", "exec", container, "touch", "/tmp/go")
            print(run.result().stderr, log.read_text())

    assert run.result().returncode == 0
    assert re.search(rf"until_told +{task} +worker-\w+\.manager1 +has run \w+ +may run \w+ more", log.read_text())
    assert (shop.ask(f"tasks.result({task!r}, 60)"), shop.show(task)["attempt"]) == (1, 1)
    assert not set(old) & set(shop.workers())
    link = shop.ask("tasks.result(tasks.submit(download_link, 7), 60)")
    assert link.endswith(shop.ask("URLSafeSerializer('another').dumps(7)"))


def test_the_applications_password_is_rotated(shop: Shop) -> None:
    old = shop.stack.secrets()["POSTGRES_APP_PASS"]
    shop.swarm("rotate", "POSTGRES_APP_PASS")

    assert shop.stack.secrets()["POSTGRES_APP_PASS"] != old
    assert shop.ask("tasks.result(tasks.submit(look), 60)")[2] == ["shop", "wheels"]


def test_build_and_up_deploy_the_code_that_was_chosen(shop: Shop, images: Images) -> None:
    (shop.code / "shop/more.py").write_text(f"{MORE}\n@task\ndef added() -> str:\n    return 'yes'\n")
    shop.stack.set(**images.names)

    assert "building rmqcluster-app:fog" in shop.swarm("build")
    assert "added: new" in shop.swarm("up")
    assert shop.ask("tasks.result(tasks.submit(added), 60)") == "yes"


def test_down_gives_a_running_task_back(shop: Shop) -> None:
    task = shop.start("endless")

    assert "stopping the tasks that still run" in shop.swarm("down", "--yes")
    assert shop.workers() == []
    shop.swarm("up")
    wait_until(lambda: shop.show(task)["attempt"] == 2, SERVE_SECONDS, "it runs again")
    assert shop.show(task)["failures"] == 0
    assert "[80] this worker stops" in shop.swarm("task", "show", task)
    shop.swarm("task", "cancel", task)  # or the next deployment would wait for it


def test_django_in_a_src_layout_has_its_variables_and_submits_a_subtask(shop: Shop) -> None:
    """It requires neither psycopg-pool nor cronsim, so `Tasks` takes those of the image."""
    example, code = PROJECT / "tests/examples/billing", shop.code.with_name("billing")
    dependencies = (example / "requirements.txt").read_text().split()
    shutil.copytree(example / "billing", code / "src/billing")
    shop.download(code, "setuptools", *dependencies)
    (code / "src/billing/orders.py").write_text(ORDERS)
    (code / "pyproject.toml").write_text(PYPROJECT.format(json.dumps([*dependencies, "rmqcluster"])))
    (code / "requirements.txt").write_text("--no-index\n--find-links wheels\n")
    (code / "production").write_text(VARIABLES.format(1))
    psql = ["exec", shop.stack.container("postgres", shop.host), *postgres_tool("psql", "-qc")]
    shop.host.docker(*psql, "create role billing login password 'canary-of-the-file'")
    shop.host.docker(*psql, "create database billing owner billing")

    said = shop.swarm("app", "billing.orders", "--from", "../billing", "--env-file", "../billing/production")
    assert "does not build" not in said
    task = shop.ask("tasks.submit('order')", "")
    assert shop.ask(f"tasks.result({task!r}, 120)", "") == ["119.12", "app", "1.2", [False, False], "1"]
    assert "key: *** ***" in shop.swarm("task", "logs", task)

    services = shop.host.docker("service", "ls", "--quiet").split()
    said += shop.host.docker("service", "inspect", *services) + shop.swarm("logs", "--per-service")
    said += shop.host.docker("inspect", "rmqcluster-app:fog", *shop.workers())
    assert "canary-of-the-file" not in said
    assert shop.stack.secrets()["POSTGRES_APP_PASS"] not in said
    assert shop.ask("sorted(os.listdir('/app'))", "import os") == ["pyproject.toml", "src", "wheels"]

    (code / "production").write_text(VARIABLES.format(2))
    assert "secret WORKER_ENV_FILE: changed" in shop.swarm("up")
    assert shop.ask("tasks.result(tasks.submit('order'), 120)", "")[-1] == "2"
