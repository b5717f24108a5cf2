"""A project from `wagtail start`, with only the setting TASKS, ends with the search index of the immediate backend."""

import json
import re
import shutil
import subprocess
import sys
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from rmqcluster.deploy.demo import tasks
from rmqcluster.deploy.demo.state import HOST
from rmqcluster.tasks import Tasks
from rmqcluster.tasks.storage.database import connect
from tests.deploy.demo.wagtail_editor import PAGES
from tests.support.clusters.typed_demo import typed_demo
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.frameworks_rig import INSTALL_SECONDS, own_environment

pytestmark = [pytest.mark.broker, pytest.mark.slow, pytest.mark.timeout(1500)]

WAGTAIL = "wagtail~=8.1.0"
EDITOR = Path(__file__).with_name("wagtail_editor.py")
TASKS = 'TASKS = {"default": {"BACKEND": "rmqcluster.django.TaskBackend"}}'
ATOMIC = 'from mysite.settings.dev import *\nDATABASES["default"]["ATOMIC_REQUESTS"] = True\n'
WORDS = "plain", "atomic"


class Site:
    def __init__(self, directory, python, environment):
        self.directory, self.python, self.environment = directory, python, environment

    def run(self, *arguments, **variables):
        argv, environment = [self.python, *arguments], self.environment | variables
        return subprocess.check_output(argv, cwd=self.directory, env=environment, text=True, timeout=INSTALL_SECONDS)

    def set(self, line):
        with (self.directory / "mysite/settings/base.py").open("a") as settings:
            print(line, file=settings)

    def copy(self):
        return Site(shutil.copytree(self.directory, self.directory.with_name("copy")), self.python, self.environment)

    def publish(self):
        self.run(EDITOR, "edit", "plain", DJANGO_SETTINGS_MODULE="mysite.settings.dev")
        self.run(EDITOR, "edit", "atomic", DJANGO_SETTINGS_MODULE="atomic")

    def indexed(self):
        return json.loads(self.run(EDITOR, "show", *WORDS, "untitled", DJANGO_SETTINGS_MODULE="mysite.settings.dev"))


@pytest.fixture(scope="module")
def demo():
    with typed_demo(1) as running:
        yield running


@pytest.fixture(scope="module")
def python(tmp_path_factory):
    own_environment(place := tmp_path_factory.mktemp("venv"))
    subprocess.run([place / "bin/python", "-m", "pip", "install", "-q", WAGTAIL], check=True, timeout=INSTALL_SECONDS)
    return place / "bin/python"


@pytest.fixture
def site(demo, python, tmp_path):
    (directory := tmp_path / "site").mkdir()
    subprocess.run([python.with_name("wagtail"), "start", "mysite", directory], check=True, timeout=INSTALL_SECONDS)
    (directory / "atomic.py").write_text(ATOMIC)
    return Site(directory, python, demo.environment)


@contextmanager
def development_worker(site, log):
    argv = [site.python, "-m", "rmqcluster", "--demo", "dev"]

    def is_ready():
        assert worker.poll() is None, log.read_text()
        return re.search("^ready:", log.read_text(), re.MULTILINE)

    with log.open("w") as output:
        worker = subprocess.Popen(argv, cwd=site.directory, env=site.environment, stdout=output, stderr=output)
    try:
        wait_until(is_ready, INSTALL_SECONDS, "the development worker is ready")
        yield
    finally:
        worker.terminate()
        try:
            worker.wait(PATIENCE_SECONDS)
        finally:
            worker.kill()


def check_against(immediate, site, demo):
    with Tasks(tasks.url(demo.state)) as client:
        began_at = client.now()
        site.publish()
        ids = [row["id"] for row in client.rows("select id from task where submitted_at > %s", (began_at,))]
        results = client.gather(ids, INSTALL_SECONDS, return_exceptions=True)
    assert len(ids) > 4 * PAGES
    assert [str(result) for result in results if result is not None] == []
    immediate.publish()
    expected = immediate.indexed()
    assert [len(titles) for titles in expected["hits"].values()] == [2 * PAGES, 2 * PAGES, 0]
    assert site.indexed() == expected


def test_on_the_development_worker_with_sqlite(site, demo, tmp_path):
    site.run("manage.py", "migrate")
    immediate = site.copy()
    site.set(TASKS)
    with development_worker(site, tmp_path / "worker.log"):
        check_against(immediate, site, demo)


def test_on_the_demos_workers_with_postgresql(site, demo):
    subprocess.run([sys.executable, "-m", "rmqcluster", "--demo", "up", "--tasks"], env=demo.environment, check=True)
    login = {"HOST": HOST, "PORT": demo.state.tasks["postgres"].port, "USER": "site", "PASSWORD": "site"}
    site.set(f"DATABASES['default'] = {login | {'ENGINE': 'django.db.backends.postgresql', 'NAME': 'site'}}")
    site.set("INSTALLED_APPS = list(dict.fromkeys([*INSTALLED_APPS, 'django.contrib.postgres']))")
    # The template asks for a Django that needs Python 3.12.
    (site.directory / "requirements.txt").write_text(f"{WAGTAIL}\npsycopg[binary]\n")
    with closing(connect(tasks.url(demo.state), "test")) as connection:
        connection.execute("create role site login password 'site'")
        connection.execute("create database site owner site")
        site.run("manage.py", "migrate")
        connection.execute("create database immediate owner site template site")
    immediate = site.copy()
    immediate.set("DATABASES['default']['NAME'] = 'immediate'")
    site.set(TASKS)
    deploy = [sys.executable, "-m", "rmqcluster", "--demo", "app"]
    subprocess.run(deploy, cwd=site.directory, env=demo.environment, check=True, timeout=INSTALL_SECONDS)
    check_against(immediate, site, demo)
