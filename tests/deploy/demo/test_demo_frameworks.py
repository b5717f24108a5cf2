"""The Django and the FastAPI example on a real demo, by the commands of their pages."""

import gzip
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import sysconfig
import threading
from contextlib import closing, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import ProxyHandler, Request, build_opener
from uuid import uuid4

import pytest

from rmqcluster.deploy.demo import tasks
from rmqcluster.deploy.demo.state import HOST
from rmqcluster.deploy.demo.tcp_ports import free_ports
from rmqcluster.tasks import Tasks
from rmqcluster.tasks.storage.database import connect
from tests.support.clusters.typed_demo import typed_demo
from tests.support.common import PATIENCE_SECONDS, wait_until

ROOT = Path(__file__).parents[3]
PAGES = {"billing": ROOT / "docs/django.md", "notes": ROOT / "docs/fastapi.md"}
INSTALL_SECONDS, ROUNDS = 600, 4


@pytest.mark.parametrize("name", PAGES)
def test_the_page_shows_the_whole_example(name):
    project = ROOT / "tests/examples" / name
    paths = [path for path in project.rglob("*") if path.suffix in (".py", ".txt", ".toml") and path.stat().st_size]
    shown = re.findall(r"^`([\w/]+\.\w+)`:\n\n```\w*\n(.*?)```", PAGES[name].read_text(), re.M | re.S)
    assert dict(shown) == {str(path.relative_to(project)): path.read_text() for path in paths}


class SentryMock(BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        lines = (gzip.decompress(body) if self.headers["Content-Encoding"] == "gzip" else body).splitlines()
        self.server.events += [json.loads(line) for line in lines if b'"exception"' in line]
        self.send_response(200)
        self.end_headers()

    def log_message(self, *_):
        pass


@pytest.fixture
def sentry():
    with ThreadingHTTPServer((HOST, 0), SentryMock) as server:
        server.events = []
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.shutdown()


def await_failures(sentry, kind, count):
    """Those of the workers: the web server reports the TaskFailed that it gets."""

    def reported():
        raised = [event["exception"]["values"][-1]["type"] for event in sentry.events]
        return [name for name in raised if name != "TaskFailed"]

    wait_until(lambda: len(reported()) >= count, PATIENCE_SECONDS, "Sentry has each failure")
    assert [name.rpartition(".")[2] for name in reported()] == [kind] * count


@pytest.fixture(scope="module")
def demo():
    with typed_demo(1) as running:
        yield running


def own_environment(place):
    """A virtual environment for the page's `pip install`, which sees the tests' packages and changes none."""
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", place], check=True)
    [packages] = place.glob("lib/*/site-packages")
    (packages / "tests.pth").write_text(f"{ROOT}\n{sysconfig.get_path('purelib')}\n")
    return f'python() {{ {place}/bin/python "$@"; }}; pip() {{ python -m pip "$@"; }}'


@contextmanager
def served(demo, name, sentry, tmp_path):
    """Types all that the page has before "In another terminal". Gives a function that asks the web server."""
    project = shutil.copytree(ROOT / "tests/examples" / name, tmp_path / name)
    (project / ".demo").symlink_to(demo.directory)
    [port] = free_ports(1, demo.state.ports())
    blocks = re.findall(r"^```sh\n(.*?)^```", PAGES[name].read_text().partition("In another terminal")[0], re.M | re.S)
    commands = f'{own_environment(tmp_path / "venv")}; rmqcluster() {{ {sys.executable} -m rmqcluster "$@"; }}\n'
    script = commands + "".join(blocks).replace("8000", str(port))
    environment = demo.environment | {"SENTRY_DSN": f"http://key@{HOST}:{sentry.server_port}/1", "no_proxy": HOST}

    def ask(path, body=None, kind="application/x-www-form-urlencoded"):
        request = Request(f"http://{HOST}:{port}{path}", body and body.encode(), {"Content-Type": kind})
        try:
            with build_opener(ProxyHandler({})).open(request, timeout=PATIENCE_SECONDS) as answer:
                return json.load(answer)
        except HTTPError as error:
            with error:
                return error.code

    def serves():
        assert shell.poll() is None, "a command of the page has failed"
        try:
            return ask("/") == 404
        except OSError:
            return False

    with subprocess.Popen(["bash", "-ec", script], cwd=project, env=environment, start_new_session=True) as shell:
        try:
            wait_until(serves, INSTALL_SECONDS, "the web server answers")
            yield ask
        finally:
            if shell.poll() is None:
                os.killpg(shell.pid, signal.SIGKILL)


def kill_connections(demo, database):
    """As a restart of PostgreSQL does. Returns how many there were."""
    with closing(connect(tasks.url(demo.state), "test")) as connection:
        query = "select pg_terminate_backend(pid, 10000) from pg_stat_activity where datname = %s"
        return len(connection.execute(query, (database,)).fetchall())


def failed_tries(demo, pattern):
    query = "select definition from attempt join task on id = task where attempt.error <> '' and definition ~ %s"
    with Tasks(tasks.url(demo.state)) as client:
        return sorted(row["definition"] for row in client.rows(query, (pattern,)))


@pytest.mark.broker
@pytest.mark.slow
@pytest.mark.timeout(900)
def test_the_django_example_runs(demo, sentry, tmp_path):
    with served(demo, "billing", sentry, tmp_path) as ask, Tasks(tasks.url(demo.state)) as client:

        def remind(invoice):
            reminder = ask(f"/invoices/{invoice}/remind", "-")["id"]
            client.wait(reminder, PATIENCE_SECONDS)
            return ask(f"/reminders/{reminder}")

        invoice, killed = ask("/invoices", "net=100.10")["id"], 0
        issued = {"gross": "119.12", "status": "issued"}
        wait_until(lambda: ask(f"/invoices/{invoice}") == issued, PATIENCE_SECONDS, "the task of on_commit has run")
        for _ in range(ROUNDS):
            killed += kill_connections(demo, "billing")
            assert ask(f"/invoices/{invoice}") == issued
            killed += kill_connections(demo, "billing")
            assert remind(invoice) == {"status": "SUCCESSFUL", "errors": []}
        assert killed >= ROUNDS

        for _ in range(ROUNDS):
            assert ask(f"/invoices/{uuid4()}") == 500
            assert remind(uuid4()) == {"status": "FAILED", "errors": ["billing.models.Invoice.DoesNotExist"]}
        await_failures(sentry, "DoesNotExist", 2 * ROUNDS)
        assert failed_tries(demo, "issue|gross|remind") == ["billing-tasks-remind"] * ROUNDS + ["gross"] * ROUNDS

        scheduled = "select from task where definition = 'mark_overdue' and state = 'succeeded'"
        wait_until(lambda: client.rows(scheduled), 60 + PATIENCE_SECONDS, "the schedule has run")


@pytest.mark.broker
@pytest.mark.slow
@pytest.mark.timeout(900)
def test_the_fastapi_example_runs(demo, sentry, tmp_path):
    with served(demo, "notes", sentry, tmp_path) as ask:
        note = ask("/notes", '"to be or not to be"', "application/json")
        for _ in range(ROUNDS):
            for _ in range(3):
                assert ask(f"/notes/{note}/summary") == {"note": note, "words": {"to": 2, "be": 2, "or": 1, "not": 1}}
            assert kill_connections(demo, "notes")
        assert [ask(f"/notes/{uuid4()}/summary") for _ in range(ROUNDS)] == [500] * ROUNDS
        await_failures(sentry, "DoNotRetry", ROUNDS)
        assert failed_tries(demo, "summarize") == ["summarize"] * ROUNDS
