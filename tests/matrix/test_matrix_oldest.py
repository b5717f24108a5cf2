"""Row K17: the disks, the tasks and the backup of the oldest releases open after a stop of all members.

`test_matrix_stored` has what later releases stored, and `test_matrix_functions` has the first task database.
"""

import os
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

import pytest

from rmqcluster import __version__
from rmqcluster.deploy.demo import acts, clients, layout, proc, state, tasks, tcp_ports
from rmqcluster.deploy.demo.state import APP_ROLE
from tests.matrix.released_rig import secret
from tests.support.clusters.cluster import FAST, Cluster
from tests.support.clusters.demo_checks import logs_with_bugs, releases_of_members
from tests.support.clusters.scene import identity, publish, take
from tests.support.common import PATIENCE_SECONDS
from tests.support.released_demo import demo_of
from tests.support.released_shop import WITH_FUNCTIONS, MadeByHand, Manual, Shop
from tests.support.releases import ROOT, checked_out, install_this_code, python

pytestmark = [pytest.mark.release, pytest.mark.timeout(1200)]
WITHOUT_GENERATIONS = "ec45033"
FORM = """
from pathlib import Path
from rmqcluster.demo import acts, layout, ports
ports.FIRST_PORT, ports.LAST_PORT = {first}, {last}
place, owner = Path({directory!r}), layout.find_owner()
acts.create(place, 3, owner, {settings!r})
acts.up(place, 3, print)
"""


def test_k17_disks_without_generations_open() -> None:
    """It is the same cluster afterwards, and no confirmed message is lost."""
    with checked_out(WITHOUT_GENERATIONS) as old, formed_by(old) as cluster:
        before = identity(cluster)
        publish(cluster, 1, b"from before")
        supervisors = [cluster.demo.node(number).supervisor for number in cluster.numbers]
        proc.send(supervisors, signal.SIGTERM)
        assert not proc.wait_gone(supervisors, PATIENCE_SECONDS)

        for number in cluster.numbers:
            cluster.start(number)
        cluster.await_members()

        assert identity(cluster) == before
        assert set(take(cluster, 2, 1)) == {b"from before"}


def test_k17_the_tasks_and_the_backup_of_the_first_release_with_functions_open() -> None:
    with (
        checked_out(WITH_FUNCTIONS) as release,
        checked_out(WITH_FUNCTIONS) as installed,
        demo_of(installed, 1) as demo,
    ):
        backup = str(demo.top / "fog.zip")
        shop = Shop(release, Manual(release), demo.top / "shop")
        demo.cwd = shop.place
        demo.run("demo", "app", *shop.modules, "--secrets", "secrets")  # as that release spells it
        by_hand = MadeByHand(lambda: clients.servers(demo.state), demo.management)
        by_hand.move_in()
        shop.open(tasks.url_as(demo.state, tasks.APP_USER, secret(demo, APP_ROLE)), tasks.url(demo.state))
        demo.run("--demo", "backup", backup)
        assert releases_of_members(demo.state) == ["0.5.0"]

        install_this_code(installed)
        demo.run("--demo", "down", "--yes")
        demo.run("--demo", "up", "--yes")

        assert releases_of_members(demo.state) == [__version__]
        by_hand.assert_intact()
        shop.assert_restored(ROOT)  # nothing has happened since the backup

        by_hand.remove()
        demo.run("--demo", "restore", backup, "--yes")
        by_hand.assert_restored()
        shop.assert_restored(ROOT)
        assert logs_with_bugs(demo.directory) == []


@contextmanager
def formed_by(release: Path) -> Iterator[Cluster]:
    """A cluster whose files, records and processes all come from that release."""
    cluster = Cluster()
    directory = cluster.demo.directory
    try:
        acts.down(directory, print)
        ports = {"first": tcp_ports.FIRST_PORT, "last": tcp_ports.LAST_PORT}
        try:
            python(release, os.environ, "-c", FORM.format(directory=str(directory), settings=FAST, **ports))
        finally:
            cluster.demo = replace(state.load(directory), rabbitmq_directory=cluster.demo.rabbitmq_directory)
        for name in ("rabbitmq.conf", "definitions.json"):  # an update brings them; a member reads them as it starts
            layout.write(directory / name, layout.shipped(name), cluster.owner)
        yield cluster
    except BaseException:
        print(cluster.describe(), cluster.status(1))
        for log in directory.glob("*.log"):
            print(f"--- {log.name} ---", *layout.tail(log), sep="\n")
        raise
    finally:
        cluster.close()
