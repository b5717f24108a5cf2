"""The long changes in a cluster's life. Each is typed as an operator types it, and asserts what it is for."""

import os
import re
from dataclasses import replace
from unittest.mock import patch

from rmqcluster import __version__
from rmqcluster.deploy.demo import tasks
from rmqcluster.operate.transfer.mover import Mover
from rmqcluster.tasks import Tasks
from tests.robustness.life import PUBLISH_SECONDS, Life
from tests.support import backed_up_shop as shop
from tests.support import lived_in, stock
from tests.support import migration_rig as old_shop
from tests.support.clusters import demo_checks as checks
from tests.support.common import PATIENCE_SECONDS, rabbitmq_of, series_before, wait_until
from tests.support.drivers.observer import REPLICAS, Observer, Row
from tests.support.ordinary_clients import OrdinaryClients
from tests.support.releases import PREVIOUS_VERSION, install_this_code

MEMBERSHIPS = '[proplists:get_value(<<"Membership">>, Row) || Row <- rabbit_khepri:status()].'
WORKSHOP = "workshop"
SOURCE_BACKLOG = 5000


def update(life: Life) -> None:
    before = checks.processes_of_rmqcluster(life.driver.demo)
    assert checks.releases_of_members(life.driver.demo) == [PREVIOUS_VERSION] * 3
    with life.rolling():
        install_this_code(life.installed)
        life.run("up")
    assert checks.releases_of_members(life.driver.demo) == [__version__] * 3
    assert [process for process in before if process.is_alive()] == []
    assert _brokers(life) == [("4.1", False)] * 3
    _assert_nothing_to_do(life)


def upgrade(life: Life, series: str) -> None:
    """To the next series. A cluster of 4.1 has Mnesia, and `finalize` then moves it to Khepri."""
    had_khepri = life.stage.series != "4.1"
    assert _brokers(life) == [(series_before(series), had_khepri)] * 3
    with life.rolling():
        life.run("up", "--rabbitmq", rabbitmq_of(series).series, "--yes")
        assert _brokers(life) == [(series, had_khepri)] * 3
        assert (f"rabbitmq_{series}.0" if had_khepri else "khepri_db") in life.run("finalize", "--yes")
    assert _brokers(life) == [(series, True)] * 3
    assert life.json("finalize", "--plan")["pending"] == []


def open_tls_ports(life: Life) -> None:
    with life.rolling():
        assert re.search("TLS=1 .*--demo up", life.run("up", "--tls"))
    assert checks.ports(life.driver.demo) == ({True}, {True})


def close_plain_ports(life: Life) -> None:
    seen = Observer(life.driver)
    assert checks.ports(life.driver.demo) == ({True}, {True})
    with life.serving(restarted=life.driver.nodes()):
        before = seen.brokers()
        assert "needs your consent" in life.run("up", "--tls", code=1)
        assert seen.brokers() == before
        life.run("up", "--tls", "--yes")
    assert checks.ports(life.driver.demo) == ({False}, {True})
    assert [row["tls"] for row in life.json("status")["members"]] == ["only"] * 3
    # Streams have connections of their own between brokers, and confirm only what a majority has.
    with life.home.channel() as channel:
        channel.confirm_delivery()
        channel.queue_declare("encrypted", durable=True, arguments={"x-queue-type": "stream"})
        channel.basic_publish("", "encrypted", b"replicated", mandatory=True)


def rotate(life: Life) -> None:
    old, old_certificates = checks.Secrets(life.driver.demo), checks.certificates_of(life.driver.demo)
    with life.rolling(is_rotating=True):  # The new password closes the applications' connections.
        life.run("rotate", "--all", "--yes")
    old.assert_replaced(life.driver.demo)
    assert old_certificates.isdisjoint(checks.certificates_of(life.driver.demo))
    assert "unsigned" not in life.run("history")
    _assert_nothing_to_do(life)


def scale(life: Life, size: int) -> None:
    with life.rolling():
        life.run("scale", str(size), "--yes")
    nodes = {f"rmq{number}@localhost" for number in range(1, size + 1)}
    assert set(life.driver.nodes()) == nodes
    assert re.findall(r"\w+", life.driver.rabbitmqctl(min(nodes), "eval", MEMBERSHIPS)) == ["voter"] * size
    replicas = _replicas(life, "quorum")
    assert ({len(members) for members in replicas}, set().union(*replicas)) == ({REPLICAS}, nodes)
    wait_until(lambda: _replicas(life, "stream") == {frozenset(nodes)}, PATIENCE_SECONDS, "all have each stream")
    assert [member.name for member in life.driver.demo.removed if checks.is_open(member.http_port)] == []
    _assert_nothing_to_do(life)


def convert(life: Life) -> None:
    """The classic queues of the lived-in shop, and those of programs that go on working, retry loops included."""
    life.home.api("PUT", f"vhosts/{WORKSHOP}", {})
    life.home.api("PUT", f"permissions/{WORKSHOP}/{lived_in.USER}", lived_in.EVERYTHING)
    account = WORKSHOP, lived_in.USER, lived_in.PASSWORD
    with (
        OrdinaryClients(life.addresses, *account, ca=life.ca, publish_seconds=PUBLISH_SECONDS) as clients,
        life.serving(),
    ):
        classic = {(lived_in.VHOST, "mail"), (lived_in.VHOST, "invoices")}
        classic |= {(WORKSHOP, name) for name in clients.queues}
        assert _durable_classic_queues(life) == classic
        life.run("convert", "--all", "--yes")
        life.spread_leaders()
        result = clients.finish()
    result.assert_intact()
    queues = _queues(life)
    assert {(queues[key]["type"], len(queues[key]["members"])) for key in classic} == {("quorum", REPLICAS)}
    assert not re.search(r"rmqcluster[._-](conver|mover)", str(life.home.api("GET", "definitions")))
    life.home.assert_intact()
    wait_until(lambda: life.json("wait")["unchecked"] == [], PATIENCE_SECONDS, "the workload is checked, over TLS too")


def migrate(life: Life) -> None:
    """From RabbitMQ 3.13 with mirrored queues, into a virtual host that is in use. Its clients follow, onto TLS."""
    account = old_shop.VHOST, old_shop.USER, old_shop.PASSWORD
    before = _durable_classic_queues(life)
    with (
        stock.stock_brokers(rabbitmq_of("3.13")) as source,
        patch.dict(os.environ, RMQCLUSTER_SOURCE_PASSWORD=stock.PASSWORD),
    ):
        old_shop.furnish(source)
        old_shop.fill(source.servers(*account), old_shop.BULK, SOURCE_BACKLOG)
        with OrdinaryClients(source.addresses, *account, publish_seconds=PUBLISH_SECONDS) as clients, life.serving():
            life.run("migrate", "--from", source.url, "--yes")
            _move_consumers_then_publishers(life, clients)
            with Mover(source.servers(*account)) as mover:
                wait_until(lambda: not mover.count(old_shop.BULK), PATIENCE_SECONDS, "the backlog has left the source")
            life.run("migrate", "--finish")
            life.spread_leaders()
            result = clients.finish()
        old_shop.assert_nothing_is_left(source.api)
    result.assert_intact()
    here = life.driver.servers()
    as_user = here.but(
        replace(server, vhost=account[0], user=account[1], password=account[2]) for server in here.listed
    )
    assert old_shop.take(as_user, old_shop.BULK)[0] == list(range(SOURCE_BACKLOG))
    assert _durable_classic_queues(life) - before == {(old_shop.VHOST, "urgent")}  # it has priorities
    assert "migration" not in str(life.home.api("GET", "definitions"))


def back_up_and_restore(life: Life) -> None:
    api, file = life.home.api, str(life.top / "backup.zip")
    with life.serving(), Tasks(tasks.url(life.driver.demo)) as database:
        shop.furnish(api)
        before = shop.of_the_shop(api)
        greeting = database.wait(life.greetings.await_more(), PATIENCE_SECONDS)
        with life.greetings.until_restored():
            life.run("backup", file, "--no-messages")
            too_late = life.greetings.await_more()
            assert database.rows("delete from task where id = %s returning id", (greeting.task,))
            for path in (f"vhosts/{shop.THERE}", f"users/{shop.USER}"):
                api("DELETE", path)
            life.run("restore", file, "--yes")
        assert shop.of_the_shop(api) == before
        assert checks.accepts_login(life.driver.servers(), shop.USER, shop.PASSWORD, shop.SHOP)
        assert database.outcome(greeting.task) == greeting
        assert database.rows("select id from task where id = %s", (too_late,)) == []
        api("DELETE", f"vhosts/{shop.THERE}")  # its queues of two replicas would not outlast a member's restart
        life.spread_leaders()
    life.home.assert_intact()


def _move_consumers_then_publishers(life: Life, clients: OrdinaryClients) -> None:
    """As the manual says for strict order."""
    with clients.moving("consume", life.addresses, life.ca):
        pass
    clients.wait_for_traffic()
    with clients.moving("publish", life.addresses, life.ca):
        live = clients.flows[:-1]  # the backlog has no consumer yet
        wait_until(lambda: not any(map(clients.ledger.missing, live)), PATIENCE_SECONDS, "the last messages arrive")
    clients.wait_for_traffic()


def _brokers(life: Life) -> list[tuple[str, bool]]:
    """The series of each, and whether it uses Khepri."""
    driver = life.driver
    versions = {node: driver.api(node, "overview?disable_stats=true")["rabbitmq_version"] for node in driver.nodes()}
    return [(version.rpartition(".")[0], Observer(driver).uses_khepri(node)) for node, version in versions.items()]


def _queues(life: Life) -> dict[tuple[str, str], Row]:
    return {(row["vhost"], row["name"]): row for row in life.home.api("GET", "queues?disable_stats=true")}


def _replicas(life: Life, kind: str) -> set[frozenset[str]]:
    return {frozenset(row["members"]) for row in _queues(life).values() if row["type"] == kind}


def _durable_classic_queues(life: Life) -> set[tuple[str, str]]:
    lasting = {key: row for key, row in _queues(life).items() if row["durable"] and not row["exclusive"]}
    return {key for key, row in lasting.items() if row["type"] == "classic"}


def _assert_nothing_to_do(life: Life) -> None:
    assert life.json("up", "--plan")["steps"] == []
