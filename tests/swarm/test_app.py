"""The example's functions on a Swarm of one host: deployed, used by a service of the user's, and replaced."""

import json
import re
import shutil
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import engine_suite
import pytest
from images import IMAGE, PROJECT, Images
from stack import MAKE_SECONDS, SERVE_SECONDS, WHOLE_SECONDS, Stack
from support import wait_until
from swarms import Swarm

from rmqcluster.swarm.images.app_context import TASKS_EXTRA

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

    def ask(self, expression: str):
        """As the web application, with the applications' role."""
        program = (
            "import json; from rmqcluster.tasks import Tasks; from shop.jobs import *; from shop.more import *\n"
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

    def workers(self) -> list[str]:
        return self.host.docker("ps", "--quiet", "--filter", "name=fog_worker").split()


@pytest.fixture(scope="module")
def shop(single: Swarm, tmp_path_factory: pytest.TempPathFactory) -> Shop:
    """The hosts reach no index, so the project brings its wheels."""
    found = Shop(single, tmp_path_factory.mktemp("app"))
    code, requirements = found.code, found.code / "requirements.txt"
    shutil.copytree(PROJECT / "tests/examples/shop", code)
    python = found.host.docker("run", "--rm", "--network=none", "--entrypoint=python3", IMAGE, "-V").split()[1]
    download = ["download", "-q", "--only-binary=:all:", f"--python-version={python}", f"--dest={code / 'wheels'}"]
    subprocess.run([sys.executable, "-m", "pip", *download, "-r", requirements, *TASKS_EXTRA], check=True, timeout=300)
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
    assert KEY not in shop.host.docker("service", "inspect", *services) + shop.swarm("logs")


def test_the_same_code_changes_nothing_and_broken_code_neither(shop: Shop) -> None:
    before = shop.workers(), shop.stack.env_file.read_text(), shop.host.docker("images", "-q", "rmqcluster-app")
    requirements = shop.code / "requirements.txt"
    text = requirements.read_text()

    (shop.code / "broken.py").write_text("import missing_package\n")
    assert "missing_package" in shop.swarm("app", "broken", code=78)
    (shop.code / "broken.py").unlink()
    requirements.write_text(f"{text}click==7.0\n")
    assert re.search(r"constraint\) click==", shop.swarm("app", "shop.jobs", code=1))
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
    command = f"cd {shop.place} && exec {sys.executable} -m rmqcluster swarm app shop.jobs shop.more >{log} 2>&1"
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
