"""docs/backup.md on Swarm: the stack's three hosts are lost, and a new Swarm takes over."""

from pathlib import Path

import pytest

from rmqcluster.deploy.swarm.project import environment
from tests.support.lost_site import LostSite, documented
from tests.support.swarm.images import Images
from tests.support.swarm.swarms import Swarm
from tests.swarm.typed import Terminal

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1500)]


def type_documented(terminal: Terminal, verb: str) -> str:
    return terminal.type(" ".join(["rmqcluster", *documented(verb)]))


def url(terminal: Terminal) -> str:
    password = environment.read(terminal.directory / ".env", {})["MQ_ADMIN_PASS"]
    return f"amqp://admin:{password}@{terminal.host.address}/%2Ffog"


def test_a_new_swarm_serves_the_messages_of_a_lost_one(images: Images, tmp_path: Path) -> None:
    directory = tmp_path / "shop"
    directory.mkdir()
    with Swarm(3, images) as swarm:
        terminal = Terminal(swarm.manager, directory)
        terminal.type("rmqcluster init --no-production")
        environment.set_values(directory / ".env", {"PUBLISH": "1", "PROXY": "0", "TASKS": "no"})
        terminal.type("rmqcluster up")
        site = LostSite(url(terminal))
        with site.traffic():
            site.back_up(lambda: type_documented(terminal, "backup"))
    with Swarm(3, images) as swarm:
        terminal = Terminal(swarm.manager, directory)
        type_documented(terminal, "up")
        type_documented(terminal, "restore")
        terminal.type("rmqcluster restore ../backups")
        site.assert_restored(url(terminal), tmp_path)
