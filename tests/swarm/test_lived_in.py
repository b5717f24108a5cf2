"""A stack that has been lived in restarts, and its backup restores into a blank one."""

import json
from contextlib import contextmanager

import lived_in
import pytest
from robustness.on_swarm import MANAGEMENT
from stack import NAME, Stack

from rmqcluster.broker.version import as_numbers

pytestmark = pytest.mark.timeout(2400)


@pytest.fixture(scope="module")
def place(tmp_path_factory):
    return tmp_path_factory.mktemp("place")


@pytest.fixture(scope="module")
def stack(single, place, tmp_path_factory):
    stack = Stack(single, tmp_path_factory.mktemp("stack"))
    swarm(stack, place, "init", ".")
    (place / "enabled_plugins").write_text(f"[rabbitmq_management,{lived_in.PLUGIN}].\n")
    swarm(stack, place, "up", "--yes")
    assert all(as_numbers(row["version"]) >= (4, 3) for row in stack.status()["members"])
    with home_of(stack) as home:
        home.move_in()
    return stack


def swarm(stack, place, *words):
    done = stack.run_swarm(*words, directory=place)
    print(done.stdout, done.stderr, flush=True)
    assert done.returncode == 0
    return done.stdout


@contextmanager
def home_of(stack):
    with stack.target() as target:
        home = lived_in.LivedIn(target.servers, lambda: target.connection(target.nodes()[0], MANAGEMENT, 60))
        yield home


def test_a_rolling_restart_ends_healthy(stack, place):
    swarm(stack, place, "restart", "--yes")

    assert "HEALTHY" in swarm(stack, place, "status")
    with home_of(stack) as home:
        home.assert_intact()


def test_messages_travel_through_a_file_on_this_host(stack, place):
    lines = ['{"format":"rmqcluster-messages","version":1}', *(f'{{"body":"{n:01000}"}}' for n in range(2500))]
    (place / "in.jsonl").write_text("\n".join(lines))
    with home_of(stack) as home:
        for name in ("there", "back"):
            home.api("PUT", f"queues/%2Ffog/{name}", {"durable": True, "arguments": {"x-queue-type": "quorum"}})

    assert "published 2,500" in swarm(stack, place, "messages", "import", "there", "in.jsonl")
    assert "message 10: 1,000 bytes" in swarm(stack, place, "messages", "peek", "there")
    assert "2,500 to back" in swarm(stack, place, "messages", "move", "there", "back")
    swarm(stack, place, "messages", "export", "back", "out.jsonl", "--remove")

    exported = (place / "out.jsonl").read_text().splitlines()[1:]
    assert [int(json.loads(line)["body"]) for line in exported] == [*range(2500)]
    assert swarm(stack, place, "messages", "peek", "back") == ""


def test_its_backup_restores_into_a_blank_stack(stack, place):
    task = swarm(stack, place, "task", "submit", "hello", "--payload", "Ada").strip()
    assert "Hello, Ada" in swarm(stack, place, "task", "wait", task)
    swarm(stack, place, "backup", "backup.zip")

    swarm(stack, place, "clean", "--stack", NAME)
    swarm(stack, place, "up", "--yes")
    swarm(stack, place, "restore", "backup.zip")

    with home_of(stack) as home:
        home.assert_routes()
    assert "Hello, Ada" in swarm(stack, place, "task", "wait", task)
