"""A stack that has been lived in restarts, and its backup restores into a blank one."""

import json
from contextlib import contextmanager

import pytest

from rmqcluster.broker.version import as_numbers
from tests.support import lived_in
from tests.support.swarm.stack import NAME, Stack
from tests.swarm.swarm_site import home_of

pytestmark = pytest.mark.timeout(2400)


@pytest.fixture(scope="module")
def place(tmp_path_factory):
    return tmp_path_factory.mktemp("place")


@pytest.fixture(scope="module")
def stack(single, place, tmp_path_factory):
    stack = Stack(single, tmp_path_factory.mktemp("stack"))
    stack.init(place, lived_in.PLUGIN)
    stack.succeeds("up", "--yes")
    assert all(as_numbers(row["version"]) >= (4, 3) for row in stack.status()["members"])
    with visited(stack) as home:
        home.move_in()
    return stack


@contextmanager
def visited(stack):
    with stack.driver() as driver:
        yield home_of(driver)


def test_a_rolling_restart_ends_healthy(stack):
    stack.succeeds("restart", "--yes")

    assert "HEALTHY" in stack.succeeds("status")
    with visited(stack) as home:
        home.assert_intact()


def test_messages_travel_through_a_file_on_this_host(stack, place):
    lines = ['{"format":"rmqcluster-messages","version":1}', *(f'{{"body":"{n:01000}"}}' for n in range(2500))]
    (place / "in.jsonl").write_text("\n".join(lines))
    with visited(stack) as home:
        for name in ("there", "back"):
            home.api("PUT", f"queues/%2Ffog/{name}", {"durable": True, "arguments": {"x-queue-type": "quorum"}})

    assert "published 2,500" in stack.succeeds("messages", "import", "there", "in.jsonl")
    assert "message 10: 1,000 bytes" in stack.succeeds("messages", "peek", "there")
    assert "2,500 to back" in stack.succeeds("messages", "move", "there", "back")
    stack.succeeds("messages", "export", "back", "out.jsonl", "--remove")

    exported = (place / "out.jsonl").read_text().splitlines()[1:]
    assert [int(json.loads(line)["body"]) for line in exported] == [*range(2500)]
    assert stack.succeeds("messages", "peek", "back") == ""


def test_its_backup_restores_into_a_blank_stack(stack):
    task = stack.succeeds("task", "submit", "hello", "--payload", "Ada").strip()
    assert "Hello, Ada" in stack.succeeds("task", "wait", task)
    stack.succeeds("backup", "backup.zip")

    stack.succeeds("clean", "--name", NAME)
    stack.succeeds("up", "--yes")
    stack.succeeds("restore", "backup.zip", "--take-over")

    with visited(stack) as home:
        home.assert_routes()
    assert "Hello, Ada" in stack.succeeds("task", "wait", task)
