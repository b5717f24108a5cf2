"""compose.dev.yml and stack.yml, with the commands of docs/compose.md as they are written there."""

import json
import re
import shutil
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.support.common import wait_until
from tests.support.swarm import compose, engine_suite
from tests.support.swarm.hosts import Host
from tests.support.swarm.images import IMAGE, PROJECT, Images
from tests.support.swarm.swarms import Swarm

pytestmark = [
    pytest.mark.release,
    pytest.mark.timeout(1800),
    pytest.mark.skipif(bool(engine_suite.SUITE), reason="hosts can build only from the classic builder's cache"),
]
STEP_SECONDS = 660.0
COMPOSE = "docker compose -f compose.dev.yml"
MEMBERS = ["rabbit@rabbitmq1", "rabbit@rabbitmq2", "rabbit@rabbitmq3"]
LIST_QUEUES = "rabbitmqctl list_queues --vhost app1 --formatter json name online"


def blocks(heading: str) -> list[str]:
    section = (PROJECT / "docs/compose.md").read_text().split(f"# {heading}\n")[1].split("\n##")[0]
    return re.findall(r"(?ms)^```sh\n(.*?)^```$", section)


@dataclass
class Shell:
    """Keeps its exported variables and its functions from one block to the next."""

    host: Host
    checkout: Path
    variables: dict[str, str]

    def type(self, *lines: str) -> str:
        assert lines
        script = "\n".join(['cd "$1"; touch "$2"; . "$2"', *lines, '{ export -p; declare -f; } >"$2"'])
        argv = ["bash", "-ec", script, "bash", str(self.checkout), f"../{self.host.name}.sh"]
        print(time.strftime("%T $"), *lines, flush=True)
        done = self.host.run(*argv, seconds=STEP_SECONDS, environment=self.variables)
        print(done.stdout[-3000:], done.stderr[-3000:], flush=True)
        assert done.returncode == 0, lines
        return done.stdout.strip()


class Application:
    """Publishes from the moment it is made, with the shell's AMQP_URL."""

    def __init__(self, shell: Shell, network: str) -> None:
        self._host = shell.host
        url = shell.type("printenv AMQP_URL")
        program = Path(__file__).with_name("numbered_messages.py").read_text()
        options = [f"--network={network}", f"--env=AMQP_URL={url}", "--no-healthcheck", "--entrypoint=python3"]
        self._arguments = [*options, IMAGE, "-c", program]
        self._publisher = self._host.docker("run", "--detach", *self._arguments, "publish")
        self.goes_on()

    def _confirmed(self) -> set[str]:
        logs = self._host.run("docker", "logs", self._publisher)
        assert "Traceback" not in logs.stderr, logs.stderr
        return set(logs.stdout.split())

    def goes_on(self) -> None:
        before = len(self._confirmed())
        wait_until(lambda: len(self._confirmed()) > before + 20, STEP_SECONDS, "messages are confirmed")

    def has_lost_nothing(self) -> None:
        self.goes_on()
        self._host.docker("kill", self._publisher)
        received = self._host.docker("run", "--rm", *self._arguments, "receive", seconds=STEP_SECONDS).split()
        print(f"{len(self._confirmed())} confirmed, {len(received)} received")
        assert self._confirmed() - set(received) == set()


@pytest.fixture
def swarm(images: Images, request: pytest.FixtureRequest) -> Iterator[Swarm]:
    with Swarm(request.param, images) as hosts:
        yield hosts


@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    """With the .env of a stack, which must have no effect."""
    directory = tmp_path / "checkout"
    shutil.copytree(PROJECT, directory, symlinks=True, ignore=shutil.ignore_patterns(".*", "tests", "__pycache__"))
    shutil.copy(PROJECT / ".dockerignore", directory)
    (directory / ".env").write_text((PROJECT / ".env.example").read_text() + "IMAGE=other\nRMQCLUSTER_SIZE=5\n")
    return directory


def assert_replicated(listing: str) -> None:
    assert [(queue["name"], sorted(queue["online"])) for queue in json.loads(listing)] == [("numbers", MEMBERS)]


@pytest.mark.parametrize("swarm", [1], indirect=True)
def test_the_shipped_compose_file(swarm: Swarm, images: Images, checkout: Path) -> None:
    host = swarm.manager
    host.docker("swarm", "leave", "--force")
    shell = Shell(host, checkout, compose.client_variables(images))
    [refusal] = shell.type("docker compose up 2>&1 && exit 1").splitlines()
    assert "For Compose use compose.dev.yml" in refusal
    shell.type(*blocks("Docker Compose"))
    application = Application(shell, "host")
    status = shell.type(*blocks("Look inside"))
    assert status.startswith("HEALTHY")
    with host.on_its_network():
        shell.type(f"curl -fsS --noproxy '*' -u admin:{status.split()[-1]} http://127.0.0.1:15672/api/whoami")
        shell.type("curl -fsS --noproxy '*' -o /dev/null http://127.0.0.1:15680/")

    kill, bring_back = blocks("Kill a member")
    shell.type(kill)
    application.goes_on()
    assert host.docker("inspect", "--format={{.State.Status}}", "rmqcluster-dev-rabbitmq2-1") == "exited"
    shell.type(bring_back)
    assert_replicated(shell.type(f"{COMPOSE} exec rabbitmq2 {LIST_QUEUES}"))

    shell.type(*blocks("Wipe a member"))
    assert_replicated(shell.type(f"{COMPOSE} exec rabbitmq3 {LIST_QUEUES}"))

    shell.type(f"{COMPOSE} exec rabbitmq1 sh -c 'kill 1'")
    restarts = ("inspect", "--format={{.RestartCount}}", "rmqcluster-dev-rabbitmq1-1")
    wait_until(lambda: host.docker(*restarts) == "1", STEP_SECONDS, "a container that ends is restarted")
    application.goes_on()
    shell.type(f"{COMPOSE} exec rabbitmq2 rmqcluster wait --whole --timeout 600")

    stop, delete = blocks("Stop the cluster")
    shell.type(stop, *blocks("Docker Compose"))
    application.has_lost_nothing()  # with the first URL
    shell.type(delete)
    assert host.docker("volume", "ls", "--quiet", "--filter=name=rmqcluster-dev") == ""


def await_replacement(shell: Shell, host: Host, old_container: str) -> None:
    healthy = ("ps", "--quiet", "--filter=name=mq_rabbitmq", "--filter=health=healthy")
    wait_until(lambda: host.docker(*healthy) not in ("", old_container), STEP_SECONDS, "the member runs again")
    shell.type("member rmqcluster wait --whole --timeout 600")
    assert_replicated(shell.type(f"member {LIST_QUEUES}"))


@pytest.mark.parametrize("swarm", [3], indirect=True)
def test_the_shipped_stack_file(swarm: Swarm, images: Images, checkout: Path) -> None:
    variables = compose.client_variables(images)
    variables |= {f"HOST{number}": host.name for number, host in enumerate(swarm.hosts, 1)}
    for host in swarm.hosts:
        Shell(host, checkout, variables).type(*blocks("Build the image"), "docker tag rmqcluster:1 rmqcluster:2")
    shell = Shell(swarm.manager, checkout, variables)
    shell.type(*blocks("Deploy"))
    application = Application(shell, "mq_default")

    shell.type(*blocks("Update one member at a time"))
    for number in (1, 2, 3):
        tasks = shell.type(f"docker service ps --format '{{{{.Image}}}}' mq_rabbitmq{number}")
        assert tasks.split() == ["rmqcluster:2", "rmqcluster:1"], "each member is restarted once"
        host, container = swarm.container(f"mq_rabbitmq{number}")
        assert host.docker("inspect", "--format={{.Config.Image}}", container) == "rmqcluster:2"
    assert_replicated(shell.type(f"member {LIST_QUEUES}"))

    host, container = swarm.container("mq_rabbitmq2")
    host.docker("kill", container)
    application.goes_on()
    await_replacement(shell, host, container)

    host, container = swarm.container("mq_rabbitmq3")
    shell.type("docker service rm mq_rabbitmq3")
    wait_until(lambda: host.run("docker", "volume", "rm", "mq_rabbitmq3").returncode == 0, STEP_SECONDS, "a wipe")
    application.goes_on()
    shell.type("docker stack deploy -c stack.yml mq")
    await_replacement(shell, host, container)
    application.has_lost_nothing()
