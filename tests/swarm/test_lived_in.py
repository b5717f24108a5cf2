"""A stack that has been lived in restarts, and its backup restores into a blank one."""

from contextlib import contextmanager

import lived_in
import pytest
from failover.swarm import MANAGEMENT
from stack import NAME, Stack

pytestmark = pytest.mark.timeout(2400)


@pytest.fixture(scope="module")
def stack(single, tmp_path_factory):
    return Stack(single, tmp_path_factory.mktemp("stack"))


@contextmanager
def home_of(stack):
    with stack.target() as target:
        yield lived_in.LivedIn(target.servers, lambda: target.connection(target.nodes()[0], MANAGEMENT, 60))


def test_it_restarts_and_its_backup_restores(stack, tmp_path):
    def swarm(*words):
        done = stack.run_swarm(*words, directory=tmp_path)
        print(done.stdout, done.stderr, flush=True)
        assert done.returncode == 0
        return done.stdout

    swarm("init", ".")
    (tmp_path / "enabled_plugins").write_text(f"[rabbitmq_management,{lived_in.PLUGIN}].\n")
    swarm("up", "--yes")
    assert all(row["version"] >= "4.3" for row in stack.status()["members"])
    with home_of(stack) as home:
        home.move_in()
        swarm("restart", "--yes")
        assert "HEALTHY" in swarm("status")
        home.assert_intact()
    task = swarm("task", "submit", "hello", "--payload", "Ada").strip()
    assert "Hello, Ada" in swarm("task", "wait", task)
    swarm("backup", "backup.zip")

    swarm("clean", "--stack", NAME)
    swarm("up", "--yes")
    swarm("restore", "backup.zip")

    with home_of(stack) as home:
        home.assert_routes()
    assert "Hello, Ada" in swarm("task", "wait", task)
