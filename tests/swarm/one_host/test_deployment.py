"""From nothing to healthy, what is refused before, and how applications reach it."""

import json
import re
import sys
from pathlib import Path

import pytest

from rmqcluster.broker.version import as_numbers
from tests.support.common import wait_until
from tests.support.printed_lines import closing
from tests.support.swarm.hosts import Host
from tests.support.swarm.images import OFFICIAL, PROJECT, Images
from tests.support.swarm.stack import COMES_BACK_SECONDS, MAKE_SECONDS, SERVICES, Stack

pytestmark = [pytest.mark.timeout(900), pytest.mark.xdist_group("one-host")]


@pytest.mark.smoke
def test_up_ends_healthy_with_the_verdict_and_the_consoles(stack: Stack) -> None:
    """From nothing, one command: everything is healthy when it ends, and it says where the consoles are."""
    said, report = stack.succeeds("up"), stack.make("health")

    assert closing(said)[0].startswith("HEALTHY")
    for line in ("Service Health", "rabbitmq2: healthy", "redis: healthy", "Redis Coordinator", "postgres: healthy"):
        assert line in report.splitlines()
    assert "Members: rabbit@rabbitmq1 rabbit@rabbitmq2 rabbit@rabbitmq3" in report
    assert re.search(r"rabbitmq3 +http://[\d.]+:15674/", said)
    assert "the running stack is up to date" in said


@pytest.mark.smoke
def test_a_first_start_logs_no_error(stack: Stack, first_logs: dict[str, str]) -> None:
    assert ["[info]" in log for log in first_logs.values()] == [True] * 3
    lines = [f"{name}: {line}" for name, log in first_logs.items() for line in log.splitlines()]
    errors = [line for line in lines if re.search(r"\[(error|critical|alert|emergency)\]", line)]

    assert not errors, "\n".join(errors)


@pytest.mark.smoke
def test_the_brokers_are_as_new_as_their_suite(
    stack: Stack, images: Images, capsys: pytest.CaptureFixture[str]
) -> None:
    """Only Debian unstable and the official image bring RabbitMQ 4.3 to these tests."""
    host = stack.swarm.manager
    found = host.docker("exec", stack.container("rabbitmq1", host), "rabbitmqctl", "version").split()[-1]
    with capsys.disabled():
        print(f" RabbitMQ {found} ", end="")

    assert as_numbers(found) >= ((4, 3) if images.suite in ("sid", OFFICIAL) else (3, 10))


@pytest.mark.smoke
def test_stand_ins_run_only_where_they_were_asked_for(stack: Stack, images: Images) -> None:
    host = stack.swarm.manager
    for service in (*SERVICES, "rabbitmq-proxy"):
        labels = json.loads(host.docker("inspect", "--format={{json .Config.Labels}}", stack.container(service, host)))
        assert ("rmqcluster.made-from" in labels) == (images.suite != OFFICIAL), service


@pytest.mark.smoke
def test_a_broker_answers_through_the_proxy_of_this_host(stack: Stack) -> None:
    node = stack.swarm.manager.docker("info", "--format={{.Swarm.NodeID}}")
    connect = f"import socket; link = socket.create_connection(('{node}.rabbitmq-proxy.internal', 5672), 20)"
    greet = r"link.sendall(b'AMQP\0\0\x09\x01'); print(link.recv(4096))"
    done = stack.exec("rabbitmq1", "python3", "-c", f"{connect}; {greet}")
    assert "RabbitMQ" in done.stdout, done.stderr


@pytest.mark.smoke
def test_a_task_runs(stack: Stack) -> None:
    assert "Hello, Ada!" in stack.succeeds("task", "submit", "hello", "--wait", "--payload", "Ada")
    assert {"small", "medium", "large"} <= set(stack.succeeds("task", "workers").split())


def test_a_directory_takes_the_place_of_a_checkout(stack: Stack, tmp_path: Path) -> None:
    """`init` writes the same stack: with the same `.env`, `up` there finds the running one up to date."""
    variables = {"PYTHONPATH": str(PROJECT), "ENV_FILE": str(stack.env_file), "SINGLE_HOST": "1"}
    command = ["env", "--chdir", str(tmp_path), sys.executable, "-m", "rmqcluster"]
    for words in (["init", "."], ["up"]):
        done = stack.swarm.manager.run(*command, *words, environment=variables, seconds=MAKE_SECONDS)
        assert done.returncode == 0, f"{words}:\n{done.stdout}{done.stderr}"

    assert "the running stack is up to date" in done.stdout

    file, before = tmp_path / "definitions.json", stack.brokers()
    edited = json.loads(file.read_text())
    edited["queues"].append(
        {"vhost": "/fog", "name": "added", "durable": True, "arguments": {"x-queue-type": "quorum"}}
    )
    file.write_text(json.dumps(edited))
    done = stack.swarm.manager.run(*command, "up", environment=variables, seconds=MAKE_SECONDS)
    assert (done.returncode, "add queue /fog added" in done.stdout) == (0, True), f"{done.stdout}{done.stderr}"
    assert "done: 0 added, 0 changed, 1 removed" in stack.make("up", REMOVE_LEFTOVERS="1", YES="1")
    assert stack.brokers() == before, "an edit of the definitions restarts no member"


def test_all_checks_builds_and_deploys(stack: Stack, images: Images) -> None:
    """`make all` from the same sources builds the same image, and finds that the running stack is up to date."""
    said = stack.make("all", STANDIN="" if images.suite == OFFICIAL else images.suite)
    for words in ("The configuration is valid", "MB on top of its base", "the running stack is up to date"):
        assert words in said


@pytest.mark.proves("S10")
def test_what_cannot_be_deployed_is_refused_before(stack: Stack) -> None:
    """Taken names and ports, and what PostgreSQL's volume does not have: with the fix, and nothing is touched."""
    host = stack.swarm.manager
    before = [stack.container(name, host) for name in SERVICES]
    second = stack.fails("up", STACK="my.second")
    print(second)
    assert "cannot be the name of a stack" in second
    assert re.search(
        r"a network fog-network already exists, of stack fog. Type:  FOG_NETWORK=.*rmqcluster .*up", second
    )
    assert "port 15674, which rabbitmq3 publishes, is taken on manager1" in second
    assert "POSTGRES_DB in .env differs from PostgreSQL's volume" in stack.fails("up", POSTGRES_DB="another_one")
    assert [stack.container(name, host) for name in SERVICES] == before


def test_a_service_of_another_stack_connects_as_documented(stack: Stack, tmp_path: Path) -> None:
    """The compose file of docs/applications.md, with a drill as the application; and once by way of a supervisor."""
    host = stack.swarm.manager
    [written] = re.findall(
        r"```yaml\n(# docker stack deploy.*?)```", (PROJECT / "docs/applications.md").read_text(), re.S
    )
    image = host.docker("inspect", "--format", "{{.Image}}", stack.container("rabbitmq1", host))
    drill = '[rmqcluster, drill, --seconds, "3"]'
    file = tmp_path / "shop.yml"
    (tmp_path / "app1.pass").write_text(stack.secrets()["MQ_APP1_PASS"])
    for servers in ("dns+amqp://rabbitmq", "http://rabbitmq:15680"):
        service = written.replace("image: shop", f"image: {image}\n    entrypoint: {drill}")
        file.write_text(service.replace("dns+amqp://rabbitmq", servers))
        host.docker("stack", "deploy", "--resolve-image", "never", "--compose-file", str(file), "shop")
        try:
            wait_until(lambda: "lost                 0" in _said_by_service(host), COMES_BACK_SECONDS, "it has counted")
        finally:
            host.docker("stack", "rm", "shop")
            wait_until(lambda: not host.docker("ps", "--quiet", "--filter", "name=shop_"), 60, "it is gone")


def _said_by_service(host: Host) -> str:
    return host.run("docker", "service", "logs", "--raw", "shop_shop").stdout
