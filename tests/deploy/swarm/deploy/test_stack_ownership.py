"""A second directory whose stack has the same name, and the directories that must not be taken for one."""

# ruff: noqa: F811 - fixtures

from pathlib import Path

import pytest

from rmqcluster import __version__
from rmqcluster.cli.main import run as run_command
from rmqcluster.cli.swarm import changes as swarm_changes
from rmqcluster.deploy.rollout.model import COOKIE
from rmqcluster.deploy.swarm.deploy import acts, replaced_secrets
from rmqcluster.deploy.swarm.engine import volume_files
from rmqcluster.deploy.swarm.facts import EngineUnavailable
from rmqcluster.deploy.swarm.project import environment
from rmqcluster.operate.targets import stack as stack_target
from rmqcluster.operate.targets import stack_commands
from tests.deploy.swarm.deploy.rotation_rig import ENV, killed, stack  # noqa: F401 - fixtures
from tests.deploy.swarm.deploy.up_rig import running, swarm  # noqa: F401 - fixtures
from tests.deploy.swarm.stack_fakes import node
from tests.deploy.swarm.stack_places import GIVEN, SECRETS

pytestmark = pytest.mark.ci

FOREIGN = "was deployed from another directory"
OTHER_SECRETS = {name: f"another-{value}" for name, value in SECRETS.items()}
DOWN, CLEAN = "down --yes", "clean --name fog"


@pytest.fixture
def typed(stack, monkeypatch, capsys):
    """Run a command line against the Swarm in memory, and return its exit code and all that it printed."""
    monkeypatch.setattr(stack_target, "Engine", lambda _: stack)
    monkeypatch.setattr(stack_target.StackTarget, "running_releases", lambda _: {"rabbitmq1": __version__})
    monkeypatch.setattr(stack_target.StackTarget, "ask", lambda *_: {})  # for the history
    monkeypatch.setattr(stack, "networks", lambda _: [], raising=False)
    monkeypatch.setattr(acts, "is_there", lambda *_: bool(stack.there))
    monkeypatch.setattr(acts, "down", lambda *_: stack.changes.append("down"))
    monkeypatch.setattr(acts, "remove_volumes", lambda *_: stack.changes.append("remove volumes") or True)
    monkeypatch.setattr(stack_commands, "run", lambda *_, **__: stack.changes.append("forwarded") or 0)

    def call(line):
        code = run_command(line.split())
        return code, "".join(capsys.readouterr())

    return call


def take_down(stack, monkeypatch, *, host="manager1", cookie=GIVEN[COOKIE]):
    """Leave only the volumes, on that host."""
    for removed in (stack.there, stack.running, stack.known_secrets):
        removed.clear()
    monkeypatch.setattr(volume_files, "read", lambda *call: cookie.encode() if call[3].name == host else b"")


@pytest.mark.parametrize(
    "line",
    [
        *("up --yes", "up --plan", "up --yes --reuse-secrets --reclaim-volumes", "up --yes --stack fog", "check"),
        *("scale 5 --yes", "rotate --all --yes", "rotate --all --yes --stack fog", "restart --yes", DOWN, CLEAN),
        *("--stack . down --yes", "--stack . clean --name fog", "redis-flush --yes", "replace 2 --yes", "status"),
    ],
)
def test_the_directory_of_another_cluster_is_refused(stack, typed, line):
    environment.set_values(ENV, OTHER_SECRETS)
    before = ENV.read_text(), set(stack.known_secrets)

    code, output = typed(line)

    assert (code, stack.changes, (ENV.read_text(), stack.known_secrets)) == (78, [], before)
    assert FOREIGN in output
    assert "STACK and NETWORK" in output


def test_with_tls_no_outage_is_suggested_and_no_ca_is_made(stack, typed):
    environment.set_values(ENV, {**OTHER_SECRETS, "TLS": "1"})

    code, output = typed("up --yes")

    assert (code, FOREIGN in output, "down" in output, Path("tls").exists()) == (78, True, False, False)


def test_some_shared_passwords_do_not_make_it_the_same_cluster(stack, typed):
    shared = ("MQ_ADMIN_PASS", "MQ_APP1_PASS", "POSTGRES_PASS", "RMQCLUSTER_HTTP_TOKEN")
    environment.set_values(ENV, {name: value for name, value in OTHER_SECRETS.items() if name not in shared})

    assert FOREIGN in typed("up --yes")[1]


@pytest.mark.parametrize("edited", [{COOKIE}, SECRETS.keys() - {COOKIE}], ids=["the cookie", "all but the cookie"])
def test_secrets_may_be_edited_by_hand(stack, typed, edited):
    environment.set_values(ENV, {name: OTHER_SECRETS[name] for name in edited})

    code, output = typed("up --plan")

    assert (code, FOREIGN in output) == (0, False)


@pytest.mark.parametrize("line", [DOWN, CLEAN])
def test_a_copy_from_before_a_rotation_still_belongs_to_the_stack(stack, typed, monkeypatch, line):
    copy = ENV.read_text()
    assert typed("rotate --all")[0] == 0
    cookie = environment.read(ENV, {})[COOKIE]
    monkeypatch.setattr(volume_files, "read", lambda *_: cookie.encode())
    ENV.write_text(copy)

    assert typed(line)[0] == 0
    assert "down" in stack.changes


def test_a_rotation_that_has_only_reached_the_file_continues(stack, typed, killed):
    killed(replaced_secrets, "record", "rotate", "--all")
    assert not set(environment.read(ENV, {}).values()) & set(SECRETS.values())

    assert typed("up --yes")[0] == 0


@pytest.mark.parametrize("line", [DOWN, CLEAN, "replace 2 --yes"])
def test_the_stack_can_be_chosen_by_its_name(stack, typed, line):
    environment.set_values(ENV, OTHER_SECRETS)

    assert typed(f"{line} --stack fog")[0] == 0
    assert stack.changes


def test_a_directory_without_secrets_is_not_that_of_another_cluster(stack, typed):
    ENV.unlink()

    assert (typed(DOWN)[0], stack.changes) == (0, ["down"])


def test_without_an_answer_from_swarm_members_can_be_repaired_but_nothing_is_removed(stack, typed, monkeypatch):
    def no_leader(_stack):
        raise EngineUnavailable("the swarm does not have a leader")

    monkeypatch.setattr(stack, "secrets", no_leader)

    assert typed("replace 2 --yes")[0] == 0
    assert typed(DOWN)[0] != 0
    assert stack.changes == ["forwarded"]


def test_a_stack_that_appears_while_up_waits_is_not_taken_over(stack, typed, monkeypatch):
    environment.set_values(ENV, OTHER_SECRETS)
    services, secrets = dict(stack.there), set(stack.known_secrets)
    take_down(stack, monkeypatch, cookie="")

    def deploy_meanwhile(*_):
        stack.there |= services
        stack.known_secrets |= secrets

    monkeypatch.setattr(swarm_changes, "offer_host_labels", deploy_meanwhile)

    assert FOREIGN in typed("up --yes")[1]
    assert stack.changes == []


def test_the_volumes_of_another_cluster_are_not_started(stack, typed, monkeypatch):
    environment.set_values(ENV, OTHER_SECRETS)
    take_down(stack, monkeypatch)

    code, output = typed("up --yes")

    assert (code, stack.changes) == (1, [])
    assert "STACK and NETWORK" in output


def test_volumes_on_this_host_count_wherever_the_members_would_run(stack, typed, monkeypatch):
    stack.hosts += (node("worker", is_manager=False),)
    elsewhere = {f"RABBITMQ{number}_PLACEMENT": "node.hostname == worker" for number in (1, 2, 3)}
    environment.set_values(ENV, OTHER_SECRETS | elsewhere)
    take_down(stack, monkeypatch)

    assert (typed("up --yes")[0], stack.changes) == (1, [])


@pytest.mark.parametrize("line", [CLEAN, "--stack . clean --name fog"])
def test_the_volumes_of_another_cluster_are_removed_only_by_name(stack, typed, monkeypatch, line):
    stack.hosts += (node("worker", is_manager=False),)  # this directory would place no member there
    environment.set_values(ENV, OTHER_SECRETS)
    take_down(stack, monkeypatch, host="worker")

    code, output = typed(line)

    assert (code, stack.changes) == (78, [])
    advice = output.rpartition("type:  rmqcluster ")[2]
    assert (typed(f"{advice} --name fog")[0], stack.changes) == (0, ["down", "remove volumes"])


def test_a_secret_that_an_application_has_kept_through_down_is_no_sign_of_another_cluster(stack, typed, monkeypatch):
    kept = {name for name in stack.known_secrets if "app1" in name}
    take_down(stack, monkeypatch)
    stack.known_secrets |= kept

    assert kept
    assert typed("up --yes")[0] == 0


def test_a_stacks_own_volumes_are_removed(stack, typed, monkeypatch):
    take_down(stack, monkeypatch)

    assert (typed(CLEAN)[0], stack.changes) == (0, ["down", "remove volumes"])
