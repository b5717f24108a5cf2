"""docs/hosts.md and docs/tls.md, typed on three hosts: install, and under load a new cookie and an upgrade."""

import json

import pytest

from rmqcluster.base.config.keyring import COOKIE_FILE, KEYRING_FILE
from rmqcluster.client import Server, Servers
from rmqcluster.client.ledger import Ledger
from tests.support.clusters.hosts_rig import (
    SECRETS,
    blocks,
    fresh_hosts,
    install_rmqcluster,
    network_with_redis,
    package_of,
    top_directory,
)
from tests.support.common import wait_until
from tests.support.drivers.traffic import SPARSE_SECONDS

pytestmark = [pytest.mark.release, pytest.mark.broker, pytest.mark.timeout(900)]

NAMES = ("mq1", "mq2", "mq3")
NEW_PACKAGE = "# upgrade RabbitMQ and Erlang"


@pytest.fixture
def top():
    with top_directory() as directory:
        yield directory


@pytest.fixture
def network(top):
    with network_with_redis(NAMES, top) as network:
        yield network


@pytest.fixture
def hosts(network, top):
    with fresh_hosts(NAMES, network, top) as hosts:
        yield hosts


def features(host):
    return json.loads(host.type("rmqcluster finalize --plan --json"))


def cookie_files(host):
    """Name -> content, of those beside the broker's data."""
    files = list((host.directory / "var/lib/rabbitmq").glob(".erlang.cookie*"))
    assert {(one.owner(), one.stat().st_mode & 0o777) for one in files} == {("rabbitmq", 0o400)}
    return {one.name: one.read_text().split() for one in files}


def rotate_cookie(hosts, step, restart):
    """Returns the new one."""
    switch = blocks("tls.md")[-1]
    old = SECRETS["COOKIE_SECRET"]
    step(hosts[0], switch)
    file = hosts[0].directory / "etc/rmqcluster/new-cookie"
    new = file.read_text().strip()
    assert (file.stat().st_mode & 0o777, len(new)) == (0o600, len(old))
    for host in hosts:
        assert cookie_files(host) == {COOKIE_FILE: [new], KEYRING_FILE: [old, new]}
        host.type(f"sed -i s/{old}/{new}/ .env")  # in place of an editor
        step(host, restart)
        assert cookie_files(host) == {COOKIE_FILE: [new]}
    assert "unsigned" not in hosts[0].type("rmqcluster history --count 1000")
    return new


def test_install_rotate_upgrade_and_finalize_as_the_pages_say(hosts, network, top):
    mask, install, configure, check, provision, restart, prepare, upgrade, finalize = blocks("hosts.md")
    first = hosts[0]
    install_rmqcluster(first, install, top)
    for host in hosts:
        print(host.type("\n".join([mask, package_of("4.1"), configure])))
    print(first.type(check))
    print(first.type(provision))
    assert {version[:3] for version in features(first)["versions"].values()} == {"4.1"}

    servers = Servers(Server(network.address(name), 5672, "admin", SECRETS["ADMIN_PASSWORD"], "/fog") for name in NAMES)
    ledger = Ledger(servers, queues=3, between_seconds=SPARSE_SECONDS)
    ledger.declare()
    said = []

    def step(host, lines):
        said.append(host.type(lines))
        print(said[-1])
        before = ledger.confirmed()
        wait_until(lambda: ledger.confirmed() > before, 60, "messages are confirmed")

    ledger.start()
    try:
        cookie = rotate_cookie(hosts, step, restart)
        step(first, prepare)
        assert NEW_PACKAGE in upgrade
        for host in hosts:
            step(host, upgrade.replace(NEW_PACKAGE, package_of("4.2")))
        step(first, finalize)
    finally:
        ledger.stop()
    summary = ledger.drain()
    print(summary.outcomes, f"longest pause {summary.longest_pause_seconds:.1f} s")

    assert summary.is_clean
    after = features(first)
    assert [version[:3] for version in after["versions"].values()] == ["4.2"] * 3
    assert (after["pending"], "khepri_db" in after["enabled"]) == ([], True)
    for host in hosts:
        assert any(one.get("WATCHDOG") == "1" for one in host.heard())
        logs = [host.log, *(one for one in (host.directory / "var/log/rabbitmq").rglob("*") if one.is_file())]
        said += [one.read_text(errors="replace") for one in logs]
    assert not any(secret in text for secret in (*SECRETS.values(), cookie) for text in said)
