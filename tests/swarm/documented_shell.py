"""A shell that types the commands of install.md and swarm.md, and an application that counts its messages."""

import json
import re
import time
from dataclasses import dataclass
from pathlib import Path

from tests.support.common import wait_until
from tests.support.swarm.hosts import Host
from tests.support.swarm.images import IMAGE, PROJECT

STEP_SECONDS = 660.0
MEMBERS = ["rabbit@rabbitmq1", "rabbit@rabbitmq2", "rabbit@rabbitmq3"]
LIST_QUEUES = "rabbitmqctl list_queues --vhost app1 --formatter json name online"


def blocks(heading: str, language: str = "sh") -> list[str]:
    pages = "".join((PROJECT / "docs" / page).read_text() for page in ("install.md", "swarm.md"))
    section = pages.split(f"# {heading}\n")[1].split("\n##")[0]
    return re.findall(rf"(?ms)^```{language}\n(.*?)^```$", section)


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


def assert_replicated(listing: str) -> None:
    assert [(queue["name"], sorted(queue["online"])) for queue in json.loads(listing)] == [("numbers", MEMBERS)]
