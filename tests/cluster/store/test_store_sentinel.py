"""Three Sentinels notice by themselves that the master is lost, and promote its replica."""

from contextlib import ExitStack, closing, suppress
from dataclasses import replace

import pytest

from rmqcluster.base.config.settings import RedisSettings, Secret
from rmqcluster.cluster.core.actions import TakeLease
from rmqcluster.cluster.core.records import Event
from rmqcluster.cluster.store.redis_store import RedisStore
from rmqcluster.errors import StoreUnavailable
from tests.cluster.store.store_bench import settings_for
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.redis_server import redis_server

pytestmark = [pytest.mark.redis, pytest.mark.slow]
LOGIN = ("--requirepass", "secret", "--masterauth", "secret", "--repl-diskless-sync-delay", "0")
SENTINEL = """
sentinel monitor fog 127.0.0.1 {port} 2
sentinel auth-pass fog secret
sentinel down-after-milliseconds fog 2000
sentinel failover-timeout fog 10000
requirepass guard
"""


def knows_all(guard):
    with guard.admin(password="guard") as control:
        replicas = [one for one in control.sentinel_slaves("fog") if one["master-link-status"] == "ok"]
        return replicas and len(control.sentinel_sentinels("fog")) == 2


def has_clients(guard):
    with guard.admin(password="guard") as control:
        return any(client["cmd"].startswith("sentinel") and not client["name"] for client in control.client_list())


def writes_to(server, store, text):
    """Any other error than StoreUnavailable would be a bug in a supervisor's log."""
    with suppress(StoreUnavailable), server.admin(password="secret") as admin:
        store.record_event(Event("test", "test", text))
        is_there = any(text in str(admin.xrange(key)) for key in admin.keys("*:events"))
        return is_there and admin.info("replication")["role"] == "master"
    return False


@pytest.mark.parametrize("loss", ["stop", "freeze"])
def test_the_store_follows_the_sentinels_to_the_new_master(tmp_path, loss):
    """The first Sentinel is lost with the master, as on one host. A frozen master comes back as a second master."""
    with ExitStack() as servers:
        first = servers.enter_context(redis_server(tmp_path, *LOGIN, name="first"))
        follow = ("--replicaof", "127.0.0.1", str(first.port), "--dbfilename", "second.rdb")
        second = servers.enter_context(redis_server(tmp_path, *LOGIN, *follow, name="second"))
        guards = []
        for name in "abc":
            file = tmp_path / f"{name}.conf"
            file.write_text(SENTINEL.format(port=first.port))
            guards.append(servers.enter_context(redis_server(tmp_path, "--sentinel", name=name, configuration=file)))
        wait_until(lambda: all(map(knows_all, guards)), PATIENCE_SECONDS, "the Sentinels know all servers")
        places = ",".join(f"127.0.0.1:{guard.port}" for guard in guards)
        url = Secret(f"redis+sentinel://:secret@{places}/fog?sentinel_password=guard")
        settings = replace(settings_for(1), redis=RedisSettings(url=url))
        store = servers.enter_context(closing(RedisStore(settings, node="rabbit@a", instance="i")))
        assert store.apply(TakeLease(0))
        wait_until(lambda: writes_to(first, store, "before"), PATIENCE_SECONDS, "the master takes writes")
        with second.admin(password="secret") as replica:
            wait_until(lambda: replica.keys("*:events"), PATIENCE_SECONDS, "they are replicated")

        for lost in (first, guards[0]):
            getattr(lost, loss)()
        wait_until(lambda: writes_to(second, store, "after"), PATIENCE_SECONDS, "the new master takes writes")
        for lost in (first, guards[0]):
            lost.thaw()

        wait_until(lambda: writes_to(second, store, "later"), PATIENCE_SECONDS, "it stays with the new master")
        assert {"before", "after", "later"} <= {one.text for one in store.recent_events(1000)}
        assert store.snapshot().epoch == 1

        assert any(map(has_clients, guards[1:]))
        store.close()
        wait_until(lambda: not any(map(has_clients, guards[1:])), PATIENCE_SECONDS, "it has left the Sentinels too")
