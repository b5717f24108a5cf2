"""What an upgrade refuses, and one that it makes. The tests follow each other, as a stack's life does."""

import json
import re
from pathlib import Path

import pytest

from tests.support.swarm.images import PROJECT, Images
from tests.support.swarm.stack import BROKERS, Stack, restarted
from tests.support.swarm.swarms import Swarm

pytestmark = [pytest.mark.timeout(1800), pytest.mark.alone]


@pytest.fixture(scope="module")
def stack(upgrade_images: Images, three: Swarm, tmp_path_factory: pytest.TempPathFactory) -> Stack:
    found = Stack(three, tmp_path_factory.mktemp("stack"))
    found.choose_series("4.1")
    found.make("up")
    return found


def test_a_skipped_series_is_refused(stack: Stack) -> None:
    stack.choose_series("4.3")
    said = _refused(stack)
    plan = json.loads(_swarm(stack, "up", "--plan", "--json"))
    stack.choose_series("4.1")

    assert re.search(r"4\.1\S* -> 4\.2\S* -> 4\.3", said)
    assert [line for line in plan["refusals"] if "4.2" in line]
    assert plan["steps"] == []


def test_an_invalid_configuration_is_refused(stack: Stack, tmp_path: Path) -> None:
    _swarm(stack, "init", str(tmp_path))
    lines = (tmp_path / "rabbitmq.conf").read_text().splitlines()
    lines = [line for line in lines if not line.startswith("heartbeat")]
    (tmp_path / "rabbitmq.conf").write_text("\n".join([*lines, "heartbeat = sixty", ""]))
    before = stack.brokers()

    for command in ("check", "up"):
        assert f"  rabbitmq.conf line {len(lines) + 1}: heartbeat" in _swarm(stack, command, directory=tmp_path)
    assert stack.brokers() == before


def test_an_upgrade_waits_for_finalize_and_has_no_way_back(stack: Stack) -> None:
    with stack.under_load(restarts=BROKERS):
        stack.choose_series("4.2")
        plan = stack.succeeds("up", "--plan")
        said = stack.make("up")
        print(said)
        stack.choose_series("4.1")
        downgrade = _refused(stack)
        stack.choose_series("4.3")
        too_early = _refused(stack)
        stack.choose_series("4.2")
        print(stack.succeeds("finalize", "--yes"))

    assert re.search(r"^RabbitMQ: 4\.1\.\d+ -> 4\.2\.\d+$", plan, re.M)
    assert sorted(restarted(said)) == list(BROKERS)
    assert "downgrade" in downgrade
    assert "finalize" in too_early


def _refused(stack: Stack) -> str:
    before = stack.brokers()
    said = stack.fails("up")
    print(said)
    assert "refused, and nothing was changed" in said
    assert stack.brokers() == before
    return said


def _swarm(stack: Stack, *words: str, directory: Path = PROJECT) -> str:
    """What the command prints, without make."""
    done = stack.run_swarm(*words, directory=directory)
    print(done.stdout, done.stderr)
    return done.stdout if "--json" in words else done.stdout + done.stderr
