"""What a user of an earlier release brings to an update: its manual's programs, tasks, and things made by hand."""

import json
import os
import re
import subprocess
import sys
from contextlib import contextmanager
from tempfile import TemporaryDirectory
from urllib.request import ProxyHandler, build_opener

from rmqcluster.base.retry import Retry
from rmqcluster.deploy.demo.state import HOST
from rmqcluster.deploy.demo.tcp_ports import free_ports
from rmqcluster.tasks import Tasks
from tests.chaos.account import ENDS
from tests.support.common import PATIENCE_SECONDS, child_process, wait_until
from tests.support.lived_in import CLASSIC, EVERYTHING, PASSWORD, PERSISTENT, POLICY, USER, VHOST, LivedIn
from tests.support.releases import is_before_0_19, python

WITH_FUNCTIONS = "444c79a"
NO_PROGRAMS = ("python.md", "adding-an-operation.md")  # signatures, and pieces of rmqcluster's own source
KEY = "the key of the shop"
MAIL = [b"letter %d" % number for number in range(50)]
MORE = """
import time
from rmqcluster.tasks import task

@task(retries=0)
def pack(order):
    time.sleep(0.5)
    return {"packed": order}

@task(retries=0)
def refuse(order):
    raise ValueError(f"order {order} is refused")

@task
def later(order, note):
    return [order, note]
"""
IMPORTS = """
import json, select, sys
from rmqcluster.errors import StoreUnavailable
from rmqcluster.tasks import Tasks
from shop.jobs import download_link
from shop.more import later, pack, refuse
"""
FIRST_TASKS = f"""{IMPORTS}
with Tasks() as tasks:
    print(tasks.submit(later, 7, note="für später"))
    print(tasks.submit(download_link, 0), tasks.submit(refuse, 1), tasks.submit("hello", "Ada"))
"""
REPORT = f"""{IMPORTS}
with Tasks() as tasks:
    for task, result in zip(sys.argv[1:], tasks.gather(sys.argv[1:], 200, return_exceptions=True)):
        print(result, [(line["after"], line["reason"]) for line in tasks.look(task)["history"]])
"""
ORDERS = f"""{IMPORTS}
order = 0
with Tasks() as tasks:
    while not select.select([sys.stdin], [], [], 1)[0]:
        try:
            link = tasks.submit(download_link, order, key=f"link-{{order}}")
            parcel = tasks.submit(pack, order, key=f"parcel-{{order}}")
            greeting = tasks.submit("hello", str(order), key=f"greeting-{{order}}")
        except StoreUnavailable:
            continue
        print("submitted", link, parcel, greeting, flush=True)
        order += 1
"""
LINKS = f"{IMPORTS}print(*map(download_link, range(int(sys.argv[1]))))"
NOT_ENDED_ONCE = """
    select id, state from task
    where id <> %s::uuid and (select count(*) from history h where h.task = task.id and h.after::text = any(%s)) <> 1"""


class Manual:
    """The Python programs in a release's README and docs. `unused` are those that nobody has asked for."""

    def __init__(self, release):
        pages = [release / "README.md", *(page for page in release.glob("docs/*.md") if page.name not in NO_PROGRAMS)]
        text = "".join(page.read_text() for page in pages)
        self._programs = re.findall(r"```python\n(.*?)```", text, re.DOTALL)
        self.unused = set(self._programs)

    def program(self, beginning):
        [program] = [program for program in self._programs if program.startswith(beginning)]
        self.unused.discard(program)
        return program


@contextmanager
def running(place, environment, *arguments):
    """A Python that ends with the block, and a function for its lines so far."""
    with TemporaryDirectory() as name, open(f"{name}/log", "a") as log, open(log.name) as reader:

        def lines():
            reader.seek(0)
            return reader.read().splitlines()

        options = {"cwd": place, "env": {**environment, "PYTHONUNBUFFERED": "1"}, "stdout": log, "stderr": log}
        with child_process([sys.executable, *arguments], stdin=subprocess.PIPE, **options) as process:
            try:
                yield process, lines
            except BaseException:
                print(f"--- {' '.join(arguments)[:80]!r} ---", *lines()[-30:], sep="\n")
                raise


class Shop:
    """The project of the release's docs/functions.md, with a module more. `code` is the rmqcluster that it imports."""

    modules = ("shop.jobs", "shop.more")

    def __init__(self, release, manual, place):
        self._release, self._manual, self.place = release, manual, place
        [requirements] = re.findall(r"^`requirements.txt`.*\n\n```\n([^`]*)", self._page("functions.md"), re.MULTILINE)
        files = {
            "shop/jobs.py": manual.program("from itsdangerous import"),
            "shop/web.py": manual.program("from aiohttp import"),
            "shop/more.py": MORE,
            "requirements.txt": requirements,
            "secrets/api_key": KEY,
        }
        for name, text in files.items():
            (place / name).parent.mkdir(parents=True, exist_ok=True)
            (place / name).write_text(text)
        download = ["download", "-q", "--only-binary=:all:", "--dest=wheels", "--requirement=requirements.txt"]
        subprocess.run([sys.executable, "-m", "pip", *download], cwd=place, check=True, timeout=PATIENCE_SECONDS)

    def _page(self, name):
        return (self._release / "docs" / name).read_text()

    def install_from_wheels(self):
        """For workers that reach no index."""
        requirements = self.place / "requirements.txt"
        requirements.write_text(f"--no-index\n--find-links wheels\n{requirements.read_text()}")

    def use_database(self, application_url, operator_url):
        self._settings, self._operator_url = {"RMQCLUSTER_DATABASE_URL": application_url}, operator_url

    def open(self, application_url, operator_url):
        """Under the release: three tasks end, one of them badly, and one is left waiting."""
        self.use_database(application_url, operator_url)
        with Tasks(operator_url, by="test") as tasks:
            tasks.enable("later", enabled=False)
        self._waiting, *self._ended = self._run(self._release, FIRST_TASKS).split()
        self._report = self._run(self._release, REPORT, *self._ended)
        for result in (*self._links(1), "order 1 is refused", "Hello, Ada!"):
            assert result in self._report

    @contextmanager
    def taking_orders(self):
        """An application that still has the release submits three tasks a second. All have to succeed, and once."""
        environment = {**self._settings, "PYTHONPATH": self._path(self._release)}
        with running(self.place, environment, "-c", ORDERS) as (application, lines):

            def orders():
                return [line.split()[1:] for line in lines() if line.startswith("submitted ")]

            def goes_on():
                before = len(orders())
                wait_until(lambda: len(orders()) > before + 3, PATIENCE_SECONDS, "tasks are submitted")

            goes_on()
            yield
            goes_on()
            application.stdin.close()
            assert application.wait(PATIENCE_SECONDS) == 0
            self._orders = orders()
        print(f"{3 * len(self._orders)} tasks were submitted")

    def assert_intact(self, code):
        """Lets the waiting task run."""
        links, parcels, greetings = zip(*self._orders, strict=True)
        with Tasks(self._operator_url, by="test") as tasks:
            assert tasks.gather(links, PATIENCE_SECONDS) == self._links(len(links))
            assert tasks.gather(parcels, PATIENCE_SECONDS) == [{"packed": order} for order in range(len(parcels))]
            for order, greeting in enumerate(tasks.gather(greetings, PATIENCE_SECONDS)):
                assert greeting.startswith(b"Hello, %d!" % order)
            assert tasks.rows(NOT_ENDED_ONCE, (self._waiting, list(ENDS))) == []
            self._assert_as_opened(code, tasks)

    def assert_restored(self, code):
        """From a backup that was taken right after `open`."""
        with Tasks(self._operator_url, by="test") as tasks:
            assert {row["id"] for row in tasks.rows("select id from task")} == {self._waiting, *self._ended}
            self._assert_as_opened(code, tasks)

    def _assert_as_opened(self, code, tasks):
        assert self._run(code, REPORT, *self._ended) == self._report
        assert tasks.outcome(self._waiting).state == "waiting"
        tasks.enable("later", enabled=True)
        assert tasks.result(self._waiting, PATIENCE_SECONDS) == [7, "für später"]

    def run_the_manuals_programs(self, code):
        """Those that submit tasks."""
        assert self._run(code, self._manual.program("# Submits a task")).startswith("Hello, Ada!")
        if is_before_0_19(self._release):  # The manuals from 0.19.0 on lack this one.
            link = self._run(code, self._manual.program("from rmqcluster.tasks import TaskFailed"))
            assert link.strip() == self._links(8)[7].replace("shop.example", "example.org")
        [port] = free_ports(1)
        server = "-m", "aiohttp.web", "-H", HOST, "-P", str(port), "shop.web:create_app"

        def post(orders):
            url, body = f"http://{HOST}:{port}/links", json.dumps(orders).encode()
            with build_opener(ProxyHandler({})).open(url, body, PATIENCE_SECONDS) as answer:
                return json.load(answer)

        with running(self.place, {**self._settings, "PYTHONPATH": self._path(code)}, *server):
            assert Retry(PATIENCE_SECONDS, 0.2, (OSError,)).call(lambda: post([])) == []
            assert post(list(range(200))) == self._links(200)

    def _links(self, count):
        """By direct calls of the function."""
        return python(self._path(self._release), {"API_KEY": KEY}, "-c", LINKS, str(count)).split()

    def _run(self, code, program, *arguments):
        return python(self._path(code), self._settings, "-c", program, *arguments)

    def _path(self, code):
        return os.pathsep.join(map(str, (code, self.place, *self.place.glob("wheels/*.whl"))))


class MadeByHand(LivedIn):
    """A user with a virtual host, a policy and a classic queue; the rest of `LivedIn` needs a plugin."""

    def move_in(self):
        self.api("PUT", f"vhosts/{VHOST}", {"description": "made by hand"})
        self.api("PUT", f"users/{USER}", {"password": PASSWORD, "tags": ""})
        self.api("PUT", f"permissions/{VHOST}/{USER}", EVERYTHING)
        self.api("PUT", f"policies/{VHOST}/everything", POLICY)
        with self.channel() as channel:
            channel.confirm_delivery()
            channel.queue_declare("mail", durable=True, arguments=CLASSIC)
            for letter in MAIL:
                channel.basic_publish("", "mail", letter, PERSISTENT, mandatory=True)

    def assert_intact(self):
        assert self._take_mail() == MAIL

    def remove(self):
        self.api("DELETE", f"users/{USER}")
        self.api("DELETE", f"vhosts/{VHOST}")

    def assert_restored(self):
        """A backup has no messages."""
        assert self._take_mail() == []

    def _take_mail(self):
        assert POLICY.items() <= self.api("GET", f"policies/{VHOST}/everything").items()
        with self.channel() as channel:
            channel.queue_declare("mail", passive=True)
            channel.queue_declare("mail", durable=True, arguments=CLASSIC)
            return list(iter(lambda: channel.basic_get("mail", auto_ack=True)[2], None))
