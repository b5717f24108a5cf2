"""The task database moves to another host with all its rows, and never starts empty because of a placement."""

import pytest

from rmqcluster.deploy.swarm.project import environment
from tests.support.common import wait_until
from tests.support.swarm.stack import MAKE_SECONDS
from tests.support.swarm.swarms import Swarm
from tests.swarm.typed import Terminal

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1800)]

SERVICE = "fog_postgres"
ROWS = 200000


def query(swarm, statement):
    host, container = swarm.container(SERVICE)
    return host.docker("exec", container, "psql", "-U", "scheduler", "-d", "schedulerdb", "-qAtc", statement)


def test_the_database_moves_although_up_is_killed(images, tmp_path):
    with Swarm(3, images) as swarm:
        new, old, _ = swarm.hosts
        terminal = Terminal(new, tmp_path)
        dotenv = tmp_path / ".env"
        terminal.type("rmqcluster init --no-production")
        small = {"RMQCLUSTER_SIZE": "1", "PROXY": "0", "TASKS": "no", "POSTGRES": "yes"}
        environment.set_values(dotenv, small | {"POSTGRES_PLACEMENT": f"node.hostname == {old.name}"})
        terminal.type("rmqcluster up")
        query(swarm, f"create table kept as select n, md5(n::text) from generate_series(1, {ROWS}) n")
        checksum = "select count(*), md5(string_agg(md5, '' order by n)) from kept"
        before = query(swarm, checksum)
        assert before.startswith(f"{ROWS}|")

        new.docker("node", "update", "--label-add", "database=true", new.name)
        environment.set_values(dotenv, {"POSTGRES_PLACEMENT": "node.labels.database == true"})
        assert f"postgres: moves from {old.name} to {new.name}" in terminal.kill_up_at(
            "is stopped for the rest", after=1
        )
        terminal.type("rmqcluster up")

        assert swarm.host_of(SERVICE) is new
        assert query(swarm, checksum) == before
        volume = old.docker("volume", "inspect", "--format", "{{.Mountpoint}}", "fog_postgres_data")
        assert old.run("find", volume, "-type", "f").stdout == ""

        # Its placement allows only the old host now, where Swarm alone would start it empty.
        new.docker("node", "update", "--label-add", "database=true", old.name)
        new.docker("node", "update", "--label-rm", "database", new.name)
        tasks = ("service", "ps", "--no-trunc", SERVICE)
        wait_until(lambda: "no suitable node" in new.docker(*tasks), MAKE_SECONDS, "Swarm holds it")

        terminal.type("rmqcluster down --yes")
        assert f"its data is on {new.name}" in terminal.type("rmqcluster up --yes", code=1)
        assert old.run("find", volume, "-type", "f").stdout == ""
