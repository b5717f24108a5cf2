"""Every command of the manual's checklist, in its order, on a stack that `init` made with all its options."""

import json
import re
import shlex
from collections.abc import Iterator

import pytest

from rmqcluster.deploy.swarm.project import environment
from tests.support.checklist import COMMANDS, EXPECTED, UNEXPECTED, WORKERS
from tests.support.common import wait_until
from tests.support.public_ca import PublicCa
from tests.support.receivers import Webhook
from tests.support.swarm.stack import BROKERS, WHOLE_SECONDS
from tests.support.swarm.swarms import Swarm
from tests.swarm.typed import Terminal

pytestmark = [pytest.mark.timeout(1500), pytest.mark.xdist_group("checklist")]
PUBLIC_NAME = "mq.example.org"


@pytest.fixture(scope="module")
def terminal(single: Swarm, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Terminal]:
    top = tmp_path_factory.mktemp("checklist")
    Terminal(single.manager, top).type("rmqcluster init fog --single-host --no-tasks")
    terminal = Terminal(single.manager, top / "fog")
    authority = PublicCa(top / "public")
    authority.issue(PUBLIC_NAME)
    with Webhook(host=single.bridge_address) as webhook:
        receivers = dict.fromkeys(("RMQCLUSTER_NOTIFY_URL", "RMQCLUSTER_HEARTBEAT_URL"), webhook.url)
        environment.set_values(top / "fog/.env", {"TLS": "1", "PUBLISH": "1", **authority.variables, **receivers})
        terminal.type("rmqcluster up")
        yield terminal


def test_it_runs_without_the_task_services(terminal: Terminal) -> None:
    services = terminal.type("docker service ls --format '{{.Name}}'").split()

    assert set(services) == {f"fog_{name}" for name in (*BROKERS, "rabbitmq-backup", "rabbitmq-proxy", "redis")}
    wait_until(lambda: _is_measured(terminal), WHOLE_SECONDS, "every kind of warning is checked")
    wait_until(
        lambda: '"number"' in terminal.type("rmqcluster backup list --json || true"), WHOLE_SECONDS, "a point is made"
    )


def _is_measured(terminal: Terminal) -> bool:
    return json.loads(terminal.type("rmqcluster status --json 2>/dev/null || true")).get("unchecked") == []


@pytest.mark.parametrize(
    "command", [command for command in COMMANDS if command != WORKERS], ids=lambda text: re.sub(r"\W+", "_", text)
)
def test_a_line_works_as_typed(terminal: Terminal, command: str) -> None:
    """Only placeholders are filled in, and the drill is shorter."""
    replacements = {
        "NAME:5671": f"{terminal.host.address}:5671 -servername NAME -CAfile ../public/root.pem",
        "NAME": PUBLIC_NAME,
        "FILE": "backup.key",
        "--seconds 300": "--seconds 3",
    }
    line = command
    for placeholder, value in replacements.items():
        line = line.replace(placeholder, value)
    output = terminal.type(f"bash -c {shlex.quote(line)}", answer="y\n")

    assert [pattern for pattern in EXPECTED[command] if not re.search(pattern, output, re.M)] == []
    assert [pattern for pattern in UNEXPECTED.get(command, ()) if re.search(pattern, output, re.M)] == []


def test_tasks_can_be_added_later(terminal: Terminal) -> None:
    environment.set_values(terminal.directory / ".env", {"TASKS": "1", "POSTGRES": "yes"})
    terminal.type("rmqcluster up", answer="y\n")

    assert "Hello, Ada" in terminal.type("rmqcluster task submit hello --wait --payload Ada")
    wait_until(
        lambda: all(tier in terminal.type(WORKERS) for tier in EXPECTED[WORKERS]), WHOLE_SECONDS, "each tier is listed"
    )
