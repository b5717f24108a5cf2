"""Every view of a stack says whether its tasks can run. The tests follow each other."""

import json
import subprocess

import pytest

from tests.support.common import wait_until
from tests.support.swarm.stack import MAKE_SECONDS, NAME, Stack
from tests.support.swarm.swarms import Swarm

pytestmark = pytest.mark.timeout(900)

SECONDS = 100
WORKER_SERVICES = ("worker-small", "worker-medium", "worker-large")
MEMBER = "rabbitmq1"
PASSWORD = "changed-behind-the-back-of-the-stack"
RECEIVER = """
from http.server import BaseHTTPRequestHandler, HTTPServer
class Keep(BaseHTTPRequestHandler):
    def do_POST(self):
        with open("/tmp/posts", "ab") as posts:
            posts.write(self.rfile.read(int(self.headers["Content-Length"])))
        self.send_response(200)
        self.end_headers()
HTTPServer(("127.0.0.1", 8099), Keep).serve_forever()
"""


@pytest.fixture(scope="module")
def stack(single: Swarm, tmp_path_factory: pytest.TempPathFactory) -> Stack:
    directory = tmp_path_factory.mktemp("stack")
    stack = Stack(single, directory, RMQCLUSTER_SIZE="1")
    stack.init(directory)
    stack.set(TASKS="1", RMQCLUSTER_NOTIFY_URL="http://127.0.0.1:8099/")
    stack.succeeds("up", "--yes")
    single.manager.docker("exec", "-d", stack.container(MEMBER, single.manager), "python3", "-c", RECEIVER)
    return stack


def typed(stack: Stack, *words: str) -> "subprocess.CompletedProcess[str]":
    done = stack.swarm.manager.run(*stack.command(["--stack", ".", *words], stack.directory), seconds=MAKE_SECONDS)
    print(f"$ {' '.join(words)}: {done.returncode}\n{done.stdout[:1500]}{done.stderr}", flush=True)
    return done


def get(stack: Stack, path: str) -> str:
    program = f"import urllib.request as r; print(r.urlopen('http://127.0.0.1:15680{path}').read().decode())"
    return stack.exec(MEMBER, "python3", "-c", f"import time; time.sleep(1); {program}").stdout


def notified(stack: Stack) -> str:
    return stack.exec(MEMBER, "cat", "/tmp/posts").stdout


def assert_all_say(stack: Stack, words: str, state: str, code: int) -> None:
    wait_until(lambda: words in get(stack, "/"), SECONDS, f"the page says: {words}")
    for command in ("status", "health", "doctor"):
        done = typed(stack, command)
        assert (done.returncode, words in done.stdout) == (code, True), command
    for text in (typed(stack, "health", "--json").stdout, get(stack, "/status")):
        document = json.loads(text)
        assert (document["verdict"], document["tasks"]) == ("degraded" if code else "healthy", state)
    assert get(stack, "/readyz").strip() == "ready"
    assert stack.is_whole()


def scale(stack: Stack, count: int, *services: str) -> None:
    stack.swarm.manager.docker("service", "scale", "--detach", *(f"{NAME}_{name}={count}" for name in services))


def test_a_wrong_database_password_is_reported_and_up_cures_it(stack: Stack) -> None:
    assert not [line for line in stack.history() if "delivered" in line or "notified" in line]
    stack.sql(
        f"alter role current_user password '{PASSWORD}'; commit; select pg_terminate_backend(pid) "
        "from pg_stat_activity where application_name like 'rmqcluster%'"
    )

    assert_all_say(stack, "password authentication failed", "no_database", 1)
    assert typed(stack, "up", "--yes").returncode == 1
    wait_until(lambda: "password authentication failed" in notified(stack), SECONDS, "it is notified")

    stack.set(POSTGRES_PASS=PASSWORD)
    stack.succeeds("up", "--yes")
    assert "tasks: healthy" in stack.succeeds("health")


def test_workers_that_were_scaled_to_zero_are_no_fault(stack: Stack) -> None:
    scale(stack, 0, *WORKER_SERVICES)
    assert_all_say(stack, "the workers are stopped", "workers_stopped", 0)


def test_a_scheduler_that_the_brokers_refuse_is_reported(stack: Stack) -> None:
    scale(stack, 1, WORKER_SERVICES[0])
    edit = "--env-add=RMQCLUSTER_USER=nobody", "--update-parallelism=2"
    stack.swarm.manager.docker("service", "update", "--detach", *edit, f"{NAME}_scheduler")
    assert_all_say(stack, "the scheduler cannot use the brokers", "no_broker", 1)


def test_workers_without_a_scheduler_are_reported(stack: Stack) -> None:
    scale(stack, 0, "scheduler")
    assert_all_say(stack, "no scheduler answers", "no_scheduler", 1)


def test_the_loss_of_all_task_services_is_reported_until_tasks_are_turned_off(stack: Stack) -> None:
    for name in ("scheduler", *WORKER_SERVICES):
        edit = "--constraint-add=node.labels.nowhere==true", "--update-parallelism=0", "--update-order=stop-first"
        stack.swarm.manager.docker("service", "update", "--detach", *edit, f"{NAME}_{name}")
    assert_all_say(stack, "no worker runs either", "no_scheduler", 1)
    wait_until(lambda: "DEGRADED" in notified(stack), 3 * SECONDS, "it is notified")

    stack.set(TASKS="no")
    stack.succeeds("up", "--yes")
    wait_until(lambda: json.loads(get(stack, "/status"))["verdict"] == "healthy", SECONDS, "the page is healthy")
