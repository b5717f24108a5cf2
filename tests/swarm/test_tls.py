"""A plain stack with tasks turns TLS on, and off again, on one host. The tests follow each other."""

import json
import re
import socket
import ssl
from contextlib import closing
from http.client import HTTPSConnection
from pathlib import Path

import pytest

from rmqcluster.base.timed_http import login
from rmqcluster.deploy.swarm.deploy.inside import BROKERS
from rmqcluster.deploy.swarm.engine import containers
from tests.support.common import wait_until
from tests.support.drivers.on_swarm import GATE
from tests.support.public_ca import PublicCa, served_serial
from tests.support.swarm.stack import MAKE_SECONDS, NAME, Stack
from tests.support.swarm.swarms import Swarm

pytestmark = pytest.mark.timeout(1500)
PUBLIC_NAME = "mq.example.org"
PLAIN = (("rabbitmq1", 5672), ("rabbitmq2", 15672), ("rabbitmq3", 15692), ("redis", 6379))
OPEN_PORTS = """
import socket, sys
for place in sys.argv[1:]:
    host, port = place.split(":")
    with socket.socket() as one:
        if one.connect_ex((host, int(port))) == 0:
            print(place)
"""


class Operator:
    """In a directory of its own, which gets the CA."""

    def __init__(self, stack: Stack, directory: Path) -> None:
        self.stack, self.directory, self.host = stack, directory, stack.swarm.manager

    def __call__(self, *words: str, fails: bool = False) -> str:
        done = self.stack.run_swarm(*words, directory=self.directory)
        print(f"$ swarm {' '.join(words)}\n{done.stdout}{done.stderr}", flush=True)
        assert bool(done.returncode) == fails
        return done.stdout + done.stderr

    def up(self, tls: str) -> str:
        self.stack.set(TLS=tls)
        return self("up", "--yes")

    def assert_task_runs(self) -> None:
        assert "Hello, Ada!" in self("task", "submit", "hello", "--wait", "--payload", "Ada")

    def context(self) -> ssl.SSLContext:
        found = ssl.create_default_context(cafile=self.directory / "tls" / NAME / "ca.pem")
        found.verify_flags |= ssl.VERIFY_X509_STRICT
        return found

    def shake_hands(self, port: int) -> None:
        with socket.create_connection((self.host.address, port), 20) as plain:
            self.context().wrap_socket(plain, server_hostname=self.host.address).close()

    def api(self, method: str, path: str, body: object = None) -> dict:
        headers = {**login("admin", self.stack.secrets()["MQ_ADMIN_PASS"]), "Content-Type": "application/json"}
        with closing(HTTPSConnection(self.host.address, 15671, timeout=60, context=self.context())) as connection:
            connection.request(method, f"/api/{path}", json.dumps(body) if body else None, headers)
            answer = connection.getresponse()
            assert answer.status < 300, answer.read()
            return json.loads(answer.read() or "{}")

    def open_plain_ports(self) -> list[str]:
        places = [f"{host}:{port}" for host, port in PLAIN]
        member = self.stack.container("rabbitmq1", self.host)
        return self.host.docker("exec", member, "python3", "-c", OPEN_PORTS, *places).split()


@pytest.fixture(scope="module")
def undeployed(single: Swarm, tmp_path_factory: pytest.TempPathFactory) -> Operator:
    directory = tmp_path_factory.mktemp("stack")
    found = Operator(
        Stack(single, directory, TASKS="1", PUBLISH="1", PUBLISH_CONSOLES="1", PUBLISH_REDIS="1"), directory
    )
    found("init", ".")
    return found


@pytest.fixture(scope="module")
def operator(undeployed: Operator) -> Operator:
    undeployed.up("0")
    return undeployed


def test_tls_opens_beside_the_plain_ports(operator: Operator) -> None:
    said = operator.up("1")

    assert "change 1 of 2" in said
    assert "outage" not in said
    assert {"rabbitmq1:5672", "rabbitmq2:15672", "redis:6379"} <= set(operator.open_plain_ports())
    operator.assert_task_runs()


def test_then_the_plain_ports_close(operator: Operator) -> None:
    assert "[an outage]" in operator.up("1")

    assert operator.open_plain_ports() == []
    assert "no encryption" in operator("shell", "postgres", "--", "-d", "sslmode=disable", "-c", "select 1", fails=True)
    operator.assert_task_runs()
    assert "up to date" in operator.up("1")


def test_the_tools_speak_tls(operator: Operator) -> None:
    assert "PONG" in operator("shell", "redis", "--", "ping")
    assert "TLSv1" in operator("shell", "postgres", "--", "-c", "select version from pg_stat_ssl")
    assert "tasks.normal" in operator("show", "rabbitmq")
    assert "rabbit@rabbitmq3" in operator("shell", "rabbitmq", "--", "rabbitmqctl", "cluster_status")


def test_published_ports_are_verified_by_the_hosts_address(operator: Operator) -> None:
    for port in (5671, 5670, 15669, 15680, 6380):
        operator.shake_hands(port)

    assert f"https://{operator.host.address}:15671/" in operator("ui")
    assert operator.api("GET", "whoami")["name"] == "admin"


def test_the_way_back_opens_the_plain_ports_first(operator: Operator) -> None:
    assert "TLS off, change 1 of 2" in operator.up("0")

    assert {"rabbitmq1:5672", "redis:6379"} <= set(operator.open_plain_ports())
    operator.assert_task_runs()


@pytest.fixture(scope="module")
def public(undeployed: Operator) -> PublicCa:
    """From here on, `.env` names a public certificate that is about to expire."""
    authority = PublicCa(undeployed.directory / "public")
    authority.issue(PUBLIC_NAME, days=5)
    undeployed.stack.set(**authority.variables)
    return authority


@pytest.mark.usefixtures("public")
def test_a_new_stack_starts_without_plain_ports_and_replicates_streams(undeployed: Operator) -> None:
    operator, queue = undeployed, "queues/%2Ffog/log"
    operator("clean", "--name", NAME)
    plugins = operator.directory / "enabled_plugins"
    plugins.write_text(plugins.read_text().replace("[", "[rabbitmq_stream,"))

    assert "change 1 of 2" not in operator.up("1")
    assert operator.open_plain_ports() == []
    assert "no encryption" in operator("shell", "postgres", "--", "-d", "sslmode=disable", "-c", "select 1", fails=True)
    assert "rabbit@rabbitmq3" in operator("shell", "rabbitmq", "--", "rabbitmqctl", "cluster_status")
    operator.assert_task_runs()
    operator.shake_hands(5552)
    operator.api("PUT", queue, {"durable": True, "arguments": {"x-queue-type": "stream"}})
    message = {"routing_key": "log", "payload": "x", "payload_encoding": "string", "properties": {}}
    assert operator.api("POST", "exchanges/%2Ffog/amq.default/publish", message) == {"routed": True}
    status = (
        "shell",
        "rabbitmq",
        "--",
        "rabbitmq-streams",
        "stream_status",
        "-p",
        "/fog",
        "log",
        "--formatter",
        "json",
    )
    wait_until(lambda: len(re.findall(r'"offset": ?0', operator(*status))) == 3, 45, "each replica has the message")


@pytest.fixture
def gate_without_secrets(monkeypatch: pytest.MonkeyPatch) -> None:
    """The load's gate borrows a member's secrets without needing them, and Swarm removes none that is in use."""
    visiting = containers._one_shot_template

    def template_of(spec, argv, node, overrides):
        template = visiting(spec, argv, node, overrides)
        if tuple(argv[: len(GATE)]) == GATE:
            del template["ContainerSpec"]["Secrets"]
        return template

    monkeypatch.setattr(containers, "_one_shot_template", template_of)


@pytest.mark.usefixtures("gate_without_secrets")
def test_a_public_certificate_is_renewed_under_load(undeployed: Operator, public: PublicCa) -> None:
    operator, stack = undeployed, undeployed.stack
    stack.directory = operator.directory
    operator.up("1")
    assert "WARN the public certificate" in operator("status")

    with stack.under_load(restarts=BROKERS):  # its clients trust only the stack's CA
        serial = public.issue(PUBLIC_NAME)
        assert "public certificate: replaced" in operator("up")  # as from cron: no terminal, and no --yes

    for port in (5671, 5670, 5669, 15671, 15680):
        assert served_serial((operator.host.address, port), PUBLIC_NAME, public.root) == serial
        operator.shake_hands(port)
    assert "public certificate valid 90 d" in operator("status")
    operator.assert_task_runs()
    assert operator.api("GET", "overview")["listeners"]
    assert operator.host.docker("secret", "ls").count("tls_public_key") == 1
    assert "up to date" in operator("up")


@pytest.mark.proves("C4")
def test_one_setting_publishes_every_protocol(single: Swarm, tmp_path: Path) -> None:
    operator = Operator(Stack(single, tmp_path, PUBLISH_PROTOCOLS="1"), tmp_path)
    operator("init", ".")
    by_name = operator.stack.command(["--stack", NAME, "clean", "--name", NAME], tmp_path)
    assert operator.host.run(*by_name, seconds=MAKE_SECONDS).returncode == 0  # another directory has deployed it
    names = ",".join(f"rabbitmq_{name}" for name in ("management", "mqtt", "stomp", "stream", "web_mqtt", "web_stomp"))
    (tmp_path / "enabled_plugins").write_text(f"[{names}].\n")

    operator.up("both")
    assert re.search(r"^MQTT:  \S+:1883  \S+:1884  \S+:1885$", operator("ui"), re.MULTILINE)
    frame = f"CONNECT\nhost:/fog\nlogin:admin\npasscode:{operator.stack.secrets()['MQ_ADMIN_PASS']}\n\n\0"
    with socket.create_connection((operator.host.address, 61614), 20) as stomp:
        stomp.sendall(frame.encode())
        assert stomp.recv(4096).startswith(b"CONNECTED")

    operator.up("1")
    for plain, encrypted in ((1883, 8883), (61613, 61623), (5552, 5562), (15701, 15711), (15721, 15731)):
        for index in range(3):
            operator.shake_hands(encrypted + index)
            with pytest.raises(ConnectionRefusedError):
                socket.create_connection((operator.host.address, plain + index), 20).close()
