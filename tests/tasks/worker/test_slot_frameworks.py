"""Django, SQLAlchemy and Sentry in real slots, without glue."""

import gzip
import json
import socket
import subprocess
import sys
import tomllib
from contextlib import closing, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread

import pytest

from rmqcluster.tasks.application.app_files import print_command
from tests.support.backup_rig import PASSWORD, postgres
from tests.support.slot_rig import Caller, project

SETTINGS = f"""
import os
INSTALLED_APPS = ["django.contrib.contenttypes"]
DATABASES = {{"default": {{
    "ENGINE": "django.db.backends.postgresql", "NAME": "tasks", "USER": "scheduler", "PASSWORD": {PASSWORD!r},
    "HOST": "127.0.0.1", "PORT": os.environ["PORT"], **eval(os.environ["MORE"]),
}}}}
"""
DJANGO = """
from asgiref.sync import sync_to_async
from django.contrib.contenttypes.models import ContentType
from django.db import connection

def backend():
    with connection.cursor() as cursor:
        cursor.execute("select pg_backend_pid()")
        return cursor.fetchone()[0]

IMPORTED = backend()

@task
def plain():
    return os.getpid(), backend(), IMPORTED

@task
async def later():
    return os.getpid(), await sync_to_async(backend)(), IMPORTED
"""
SQLALCHEMY = """
import asyncio
from sqlalchemy import create_engine, text
from sqlalchemy.ext.asyncio import create_async_engine

engine, async_engine, memory = create_engine(os.environ["URL"]), create_async_engine(os.environ["URL"]), create_engine("sqlite://")
BACKEND = text("select pg_backend_pid()")
with memory.begin() as connection:
    connection.execute(text("create table kept as select 7"))

@task
def plain():
    with engine.connect() as connection, memory.connect() as other:
        return os.getpid(), connection.scalar(BACKEND), other.scalar(text("select * from kept"))

@task
async def later():
    async with async_engine.connect() as connection:
        return os.getpid(), await connection.scalar(BACKEND), 7

plain(), asyncio.run(later())
"""
SENTRY = """
import sentry_sdk
from sentry_sdk.integrations.logging import LoggingIntegration
integrations = [LoggingIntegration(event_level=40)] if os.environ["LOGGING"] else []
sentry_sdk.init(os.environ["DSN"], auto_enabling_integrations=False, integrations=integrations)

@task
def plain(number):
    if number % 2:
        raise ValueError(number)
    sentry_sdk.capture_message(str(number))
"""


@pytest.fixture(scope="module")
def server(needs_postgres):
    with postgres() as found:
        found.blank()
        yield found


@contextmanager
def running(source, **environment):
    with project() as place:
        (place / "jobs.py").write_text(f"import os\nfrom rmqcluster.tasks import task\n{source}")
        (place / "settings.py").write_text(SETTINGS)
        with closing((caller := Caller(place, environment=environment)).slots):
            yield caller


def django(server, **more):
    return running(DJANGO, DJANGO_SETTINGS_MODULE="settings", PORT=str(server.port), MORE=repr(more))


@pytest.mark.ci
def test_django_keeps_a_connection_until_it_is_dead(server, caplog):
    """Each definition has its own, also in alternation, and none has that of the imports."""
    with django(server, CONN_MAX_AGE=None) as caller:
        first = {name: caller.value(name) for name in ("plain", "later")}
        assert first == {name: caller.value(name) for name in first}
        assert len({number for told in first.values() for number in told[1:]}) == 3
        for name, (pid, backend, _) in first.items():
            server.query(f"select pg_terminate_backend({backend}, 10000)")
            after = caller.value(name)
            assert (after[0], after[1] != backend) == (pid, True)
    assert "connections open" not in caplog.text


@pytest.mark.parametrize("more", [{}, pytest.param({"OPTIONS": {"pool": True}}, marks=pytest.mark.slow)], ids=str)
def test_django_closes_connections_as_its_settings_say(server, caplog, more):
    with django(server, **more) as caller:
        assert len({caller.value(name)[1] for name in ("plain", "plain", "later", "later")}) == 4
    assert "connections open" not in caplog.text


@pytest.mark.slow
def test_engines_that_were_used_at_import_work_in_every_process(server, caplog):
    """Each has one connection for all its tasks. A database in memory keeps its rows."""
    with running(SQLALCHEMY, URL=server.url.replace("postgresql:", "postgresql+psycopg:")) as caller:
        seen = {tuple(caller.value(name, definition=other)) for name in ("plain", "later") for other in "abab"}
    assert [len(set(column)) for column in zip(*seen, strict=True)] == [4, 4, 1]
    assert "connections open" not in caplog.text


@pytest.mark.ci
def test_no_task_reads_anothers_reply_from_a_connection_of_the_imports():
    source = """
import socket
KEPT = socket.create_connection(("127.0.0.1", int(os.environ["PORT"])))
@task
def plain():
    return KEPT.recv(100).decode()
"""
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        running(source, PORT=str(listener.getsockname()[1])) as caller,
        listener.accept()[0] as connection,
    ):
        connection.sendall(b"the reply to a task that was killed")
        assert caller.value("plain") == ""


@pytest.mark.ci
def test_a_connection_that_stays_open_is_warned_of(caplog):
    """By the worker, and by the command that deploying runs. Django is not loaded for an application without it."""
    source = """
import socket, sys
KEPT = socket.create_connection(("127.0.0.1", int(os.environ["PORT"]))), socket.socketpair()
@task
def plain():
    return "django" in sys.modules
"""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
        with running(source, PORT=str(port)) as caller:
            assert caller.value("plain") is False
            argv = [sys.executable, "-m", *print_command(["jobs"])]
            variables = {"PORT": str(port)}
            printed = subprocess.run(
                argv, cwd=caller.place, env=variables, capture_output=True, text=True, timeout=60, check=True
            )
    words = f"the imports leave connections open (127.0.0.1 port {port})"
    assert words in caplog.text
    assert (printed.stderr.count(f"warning: {words}"), list(tomllib.loads(printed.stdout))) == (1, ["plain"])


@pytest.mark.ci
@pytest.mark.parametrize("through_logging", ["", pytest.param("yes", marks=pytest.mark.slow)])
def test_sentry_gets_every_event(through_logging):
    """Once; of failures, and of tasks that succeed."""
    events = []

    class Sentry(BaseHTTPRequestHandler):
        def do_POST(self):
            lines = gzip.decompress(self.rfile.read(int(self.headers["Content-Length"]))).splitlines()
            if json.loads(lines[1])["type"] == "event":
                events.append(json.loads(lines[2]))
            self.send_response(200)
            self.end_headers()

    with ThreadingHTTPServer(("127.0.0.1", 0), Sentry) as mock:
        Thread(target=mock.serve_forever, args=[0.01]).start()
        try:
            with running(SENTRY, DSN=f"http://key@127.0.0.1:{mock.server_port}/1", LOGGING=through_logging) as caller:
                assert [caller.run("plain", [number]).raised for number in range(4)] == [False, True] * 2
        finally:
            mock.shutdown()
    assert [event.get("message") or event["exception"]["values"][0]["value"] for event in events] == list("0123")
