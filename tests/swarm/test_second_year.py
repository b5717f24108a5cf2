"""One stack moves a member to a fourth host, gets a new application, and moves the member back."""

import pytest

from rmqcluster.client import Server, Servers
from rmqcluster.deploy.swarm.project import environment
from tests.support import second_year
from tests.support.drivers.traffic import SPARSE_SECONDS, Traffic, goes_on
from tests.support.redeclared import NEW, assert_holds, declare, fill
from tests.support.swarm.swarms import Swarm
from tests.swarm.typed import Terminal

pytestmark = [pytest.mark.release, pytest.mark.timeout(1800)]

SETTINGS = {"PUBLISH": "1", "PUBLISH_PROTOCOLS": "1", "PROXY": "0", "TASKS": "no", "POSTGRES": "no"}
MEMBERS = ("fog_rabbitmq1", "fog_rabbitmq2", "fog_rabbitmq3")


def test_a_member_moves_although_up_is_killed_and_an_application_arrives(images, tmp_path):
    with Swarm(4, images) as swarm:
        first, old, third, new = swarm.hosts
        terminal = Terminal(first, tmp_path)
        dotenv = tmp_path / ".env"
        terminal.type("rmqcluster init --no-production")
        environment.set_values(dotenv, SETTINGS)
        (tmp_path / "enabled_plugins").write_text(second_year.PLUGINS)
        terminal.type("rmqcluster up")
        password = environment.read(dotenv, {})["MQ_ADMIN_PASS"]
        second_year.leave_belongings((old.address, 5673), (old.address, 1884), password)
        addresses = [(first.address, 5672), (new.address, 5673), (third.address, 5674)]
        servers = Servers(Server(*address, "admin", password, "/fog") for address in [*addresses, (old.address, 5673)])
        traffic = Traffic(servers, between_seconds=SPARSE_SECONDS)
        before = {name: swarm.container(name) for name in MEMBERS}

        with traffic.flowing() as ledger:
            environment.set_values(dotenv, {"RABBITMQ2_PLACEMENT": f"node.hostname == {new.name}"})
            assert f"moves from {old.name} to {new.name}" in terminal.type("rmqcluster up --plan")
            assert "rabbitmq2_data" not in new.docker("volume", "ls")
            terminal.kill_up_at("is stopped for the rest", after=1)
            terminal.type("rmqcluster up")
            moved = {name: swarm.container(name) for name in MEMBERS}
            environment.set_values(dotenv, second_year.APPLICATION)
            terminal.type("rmqcluster up")
            goes_on(ledger)
        print(traffic.settle(ledger))

        assert moved == before | {"fog_rabbitmq2": (new, moved["fog_rabbitmq2"][1])}
        assert {name: swarm.container(name) for name in MEMBERS} == moved
        second_year.assert_belongings(addresses, (new.address, 1884), password)
        second_year.assert_application_works(addresses)
        volume = old.docker("volume", "inspect", "--format", "{{.Mountpoint}}", "fog_rabbitmq2_data")
        assert old.run("find", volume, "-type", "f").stdout == ""
        assert "up to date" in terminal.type("rmqcluster up --plan")

        with second_year.channel(addresses[1], password) as on:
            fill(on, "since", NEW, "classic")
            declare(on, "cache", "classic")
            on.basic_publish("", "cache", b"transient")
        environment.set_values(dotenv, {"RABBITMQ2_PLACEMENT": f"node.hostname == {old.name}"})
        assert "/fog cache loses its transient messages" in terminal.type("rmqcluster up", code=1)
        assert swarm.host_of("fog_rabbitmq2") is new
        terminal.type("rmqcluster up --yes")
        second_year.assert_belongings([(old.address, 5673)], (old.address, 1884), password)
        with second_year.channel((old.address, 5673), password) as on:
            assert_holds(on, "since", NEW, "classic")
