"""The commands for a lost `.env` in docs/dead-host.md, as they are written there."""

import re
import shutil
import ssl
from collections.abc import Mapping
from pathlib import Path

import pika
import pytest

from rmqcluster.deploy.swarm.deploy.inside import postgres_tool
from rmqcluster.deploy.swarm.facts import SERVICE_LABEL
from rmqcluster.deploy.swarm.project import environment
from tests.support.swarm.hosts import Host
from tests.support.swarm.images import PROJECT, Images
from tests.support.swarm.swarms import Swarm
from tests.swarm.typed import Terminal

pytestmark = pytest.mark.timeout(1500)

INIT, RECLAIM = re.findall(r"```sh\n(.*?)```", (PROJECT / "docs/dead-host.md").read_text(), re.S)[-2:]
BY_HAND = ("by-hand", "a-password-in-no-file")
BODIES = [str(number).encode() for number in range(20)]
SUBMIT = "rmqcluster task submit hello --wait --payload Ada"


def start_with_empty_directory(terminal: Terminal, settings: Mapping[str, str]) -> None:
    shutil.rmtree(terminal.directory)
    terminal.directory.mkdir()
    terminal.type(INIT)
    environment.set_values(terminal.directory / ".env", {"PUBLISH": "1", "PROXY": "0", "TLS": "0", **settings})


def variable(terminal: Terminal, name: str) -> str:
    return environment.read(terminal.directory / ".env", {})[name]


def inside(host: Host, service: str, *argv: str) -> str:
    container = host.docker("ps", "--quiet", "--filter", f"label={SERVICE_LABEL}=fog_{service}")
    return host.docker("exec", container, *argv)


def sql(host: Host, query: str) -> str:
    return inside(host, "postgres", *postgres_tool("psql", "-qAtc", query))


def connect(terminal: Terminal, host: Host, user: str, password: str) -> pika.BlockingConnection:
    ca = terminal.directory / "tls/fog/ca.pem"
    tls = pika.SSLOptions(ssl.create_default_context(cafile=ca), host.address) if ca.exists() else None
    login = pika.PlainCredentials(user, password)
    return pika.BlockingConnection(
        pika.ConnectionParameters(host.address, virtual_host="/fog", credentials=login, ssl_options=tls)
    )


def store_data(terminal: Terminal, host: Host) -> None:
    inside(host, "rabbitmq1", "rabbitmqctl", "add_user", *BY_HAND)
    inside(host, "rabbitmq1", "rabbitmqctl", "set_permissions", "-p", "/fog", BY_HAND[0], ".*", ".*", ".*")
    sql(host, "create table public.kept as select 42 as answer")
    with connect(terminal, host, *BY_HAND) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.queue_declare("kept", durable=True, arguments={"x-queue-type": "quorum"})
        for body in BODIES:
            channel.basic_publish("", "kept", body)


def reclaim(terminal: Terminal, host: Host) -> None:
    output = terminal.type(RECLAIM, answer="y\ny\n")
    assert variable(terminal, "RABBITMQ_ERLANG_COOKIE") not in output
    assert sql(host, "select answer from public.kept") == "42"
    connect(terminal, host, "admin", variable(terminal, "MQ_ADMIN_PASS")).close()
    with connect(terminal, host, *BY_HAND) as connection:
        channel = connection.channel()
        assert {channel.basic_get("kept")[2] for _ in BODIES} == set(BODIES)


def assert_up_is_refused(terminal: Terminal) -> None:
    before = (terminal.directory / ".env").read_text()
    assert "rmqcluster up --reclaim-volumes" in terminal.type("rmqcluster up --yes", code=1)
    for kind in ("service", "secret"):
        assert terminal.host.docker(kind, "ls", "--quiet") == ""
    assert (terminal.directory / ".env").read_text() == before


def test_a_stack_that_is_down_is_reclaimed_from_a_manager_without_volumes(images: Images, tmp_path: Path) -> None:
    settings = {"RMQCLUSTER_SIZE": "1", "TASKS": "no"}
    with Swarm(3, images) as swarm:
        terminal = Terminal(swarm.hosts[1], tmp_path)
        start_with_empty_directory(terminal, settings)
        terminal.type("rmqcluster up")
        store_data(terminal, swarm.hosts[0])
        terminal.type("rmqcluster down --yes")

        start_with_empty_directory(terminal, {"TASKS": "no"})
        assert "Set RMQCLUSTER_SIZE=1" in terminal.type("rmqcluster up --reclaim-volumes --yes", code=78)

        start_with_empty_directory(terminal, settings)
        assert_up_is_refused(terminal)
        reclaim(terminal, swarm.hosts[0])
        assert "up to date" in terminal.type("rmqcluster up --plan")


def test_a_stack_with_tls_is_reclaimed_in_a_new_swarm_and_while_it_runs(images: Images, tmp_path: Path) -> None:
    settings = {"SINGLE_HOST": "1", "TLS": "1"}
    with Swarm(1, images) as swarm:
        host = swarm.manager
        terminal = Terminal(host, tmp_path)
        start_with_empty_directory(terminal, settings)
        terminal.type("rmqcluster up")
        store_data(terminal, host)
        terminal.type(SUBMIT)
        tasks = terminal.type("rmqcluster task list --json")
        task_id = re.findall(r'"id": "([^"]+)"', tasks)[0]

        host.docker("swarm", "leave", "--force", seconds=180)
        host.docker("swarm", "init", "--advertise-addr", host.address)
        swarm.await_states("Ready")
        start_with_empty_directory(terminal, settings)
        assert_up_is_refused(terminal)
        reclaim(terminal, host)

        start_with_empty_directory(terminal, settings)
        reclaim(terminal, host)
        assert task_id in terminal.type("rmqcluster task list --json")
        assert "Hello, Ada!" in terminal.type(SUBMIT)
