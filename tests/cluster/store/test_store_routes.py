"""Ways to Redis: the URL, TLS and Sentinel."""

import sys
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest
import redis

from rmqcluster.base.config.load import load
from rmqcluster.base.config.settings import RedisSettings, Secret, Settings
from rmqcluster.cluster.core.actions import ReleaseLease, TakeLease
from rmqcluster.cluster.store import client
from rmqcluster.cluster.store.address import Login, read_address
from rmqcluster.cluster.store.redis_store import RedisStore
from rmqcluster.errors import ConfigurationError, StoreUnavailable
from tests.cluster.store.store_bench import settings_for
from tests.support.certificates import Authority
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.redis_server import RedisServer, free_port, redis_server


def by_url(url: str) -> Settings:
    return replace(settings_for(1), redis=RedisSettings(url=Secret(url)))


def places_of(url: str) -> tuple[tuple[str, int], ...]:
    return read_address(RedisSettings(url=Secret(url))).places


def test_the_parts_are_used_without_a_url():
    """Host, port, user and password come from their own settings."""
    address = read_address(RedisSettings("h", 1, "u", Secret("p")))
    assert (address.places, address.login, address.tls) == ((("h", 1),), Login("u", Secret("p")), False)


def test_a_url_carries_everything():
    """User, password (percent-encoded), host, port, database and TLS come from the URL."""
    address = read_address(RedisSettings(url=Secret("rediss://us%40er:p%2Fw@host:6390/3?ssl_ca_certs=/ca.pem")))
    assert address.places == (("host", 6390),)
    assert address.login == Login("us@er", Secret("p/w"))
    assert (address.database, address.tls, address.tls_files) == (3, True, {"ssl_ca_certs": "/ca.pem"})


@pytest.mark.parametrize("url", ["redis://h", "redis+sentinel://h/fog"])
def test_a_login_beside_the_url_fills_what_it_lacks(url: str):
    """REDIS_USER and REDIS_PASS are never dropped without a word: they are used, or refused as a contradiction."""
    beside = RedisSettings(user="u", password=Secret("canary"), password_file=Path("/p"))
    wanted = Login("u", Secret("canary"), Path("/p"))
    for login in ("", "u@", ":canary@", "u:canary@"):
        assert read_address(replace(beside, url=Secret(url.replace("://", f"://{login}")))).login == wanted
    for login, name in (("other@", "REDIS_USER"), (":other@", "REDIS_PASS")):
        with pytest.raises(ConfigurationError, match=f"another .* than {name}; remove one") as caught:
            read_address(replace(beside, url=Secret(url.replace("://", f"://{login}"))))
        assert "canary" not in str(caught.value)


def test_a_url_without_a_port_has_the_default_one():
    """6379 for Redis, 26379 for Sentinels; an IPv6 address stands in brackets."""
    assert places_of("redis://h") == (("h", 6379),)
    assert places_of("redis://[::1]:7000") == (("::1", 7000),)
    assert places_of("redis+sentinel://:p@s1,s2:7/mymaster") == (("s1", 26379), ("s2", 7))


def test_sentinels_have_a_login_of_their_own():
    """The URL's login is for Redis; the Sentinels' one is an option."""
    url = "redis+sentinel://u:p@s1,s2/fog/2?sentinel_username=w&sentinel_password=x&tls=True"
    address = read_address(RedisSettings(url=Secret(url)))
    assert (address.service, address.database, address.tls) == ("fog", 2, True)
    assert (address.login, address.sentinel_login) == (Login("u", Secret("p")), Login("w", Secret("x")))


@pytest.mark.parametrize(
    "url",
    [
        "redis://:canary@h/database",
        "redis://:canary@h?ssl_ca_certs=/x",
        "rediss://:canary@h?ssl_cert_reqs=none",
        "rediss://:canary@h?ssl_check_hostname=false",
        "redis+sentinel://:canary@h",
        "redis+sentinel://:canary@h/fog?tls=perhaps",
    ],
)
def test_a_malformed_url_is_named_not_shown(url: str):
    """The message says which setting and what is wrong, without the URL; verification cannot be switched off."""
    with pytest.raises(ConfigurationError, match=r"^REDIS_URL: ") as caught:
        read_address(RedisSettings(url=Secret(url)))
    assert "canary" not in str(caught.value)


@pytest.mark.redis
def test_a_url_reaches_its_database(server: RedisServer):
    """The number after the host is the database."""
    settings = by_url(f"redis://127.0.0.1:{server.port}/5")
    store = RedisStore(settings, node="rabbit@a", instance="i")
    assert store.apply(TakeLease(0))
    store.close()
    with server.admin(db=5) as admin:
        assert admin.exists(f"{settings.prefix}:monitor:lease")


@pytest.mark.ci
@pytest.mark.redis
def test_sentinels_lead_to_the_master_and_to_the_next_one(tmp_path: Path):
    """The master is asked of the Sentinels at each connection, so a failover needs no restart of ours."""
    with (
        redis_server(tmp_path, name="first") as first,
        redis_server(tmp_path, "--replicaof", "127.0.0.1", str(first.port), name="second") as second,
    ):
        configuration = tmp_path / "sentinel.conf"
        configuration.write_text(f"sentinel monitor fog 127.0.0.1 {first.port} 1\n")
        with sentinel(tmp_path, configuration) as guard:
            url = f"redis+sentinel://127.0.0.1:{free_port()},127.0.0.1:{guard.port}/fog"
            store = RedisStore(by_url(url), node="rabbit@a", instance="i")
            assert store.apply(TakeLease(0))
            with second.admin() as replica:
                wait_until(
                    lambda: replica.info("replication").get("master_link_status") == "up",
                    PATIENCE_SECONDS,
                    "replicated",
                )
                wait_until(lambda: len(replica.keys()) >= 2, PATIENCE_SECONDS, "the lease is on the replica")
            with guard.admin() as control:
                wait_until(lambda: control.sentinel_slaves("fog"), PATIENCE_SECONDS, "the Sentinel knows the replica")
                control.execute_command("SENTINEL", "FAILOVER", "fog")
                wait_until(
                    lambda: control.sentinel_get_master_addr_by_name("fog")[1] == second.port,
                    PATIENCE_SECONDS,
                    "failover",
                )
            wait_until(lambda: beyond(store), PATIENCE_SECONDS, "the new master takes writes")
            store.close()
            with second.admin() as promoted:
                assert promoted.info("replication")["role"] == "master"


def sentinel(directory: Path, configuration: Path):
    """A Sentinel is a redis-server too; its options come after its file."""
    return redis_server(directory, "--sentinel", name="sentinel", configuration=configuration)


def beyond(store: RedisStore) -> bool:
    """A write has gone through: the lease that the old master gave is released."""
    try:
        store.apply(ReleaseLease("test"))
    except StoreUnavailable:
        return False
    return store.read_lease() is None


@pytest.mark.ci
@pytest.mark.redis
@pytest.mark.skipif(sys.version_info < (3, 13), reason="earlier Pythons accept such a CA")
def test_a_ca_that_python_refuses_is_named_as_the_cause(tmp_path: Path):
    authority = Authority(tmp_path, "plain", has_key_usage=False)
    certificate, key = authority.sign("server", "IP:127.0.0.1")
    port = free_port()
    options = ("--tls-port", str(port), "--tls-cert-file", str(certificate), "--tls-key-file", str(key))
    with redis_server(tmp_path, *options, "--tls-auth-clients", "no"):
        settings = by_url(f"rediss://127.0.0.1:{port}?ssl_ca_certs={authority.certificate}")
        store = RedisStore(settings, node="rabbit@a", instance="i")
        with closing(store), pytest.raises(StoreUnavailable, match="again with keyUsage=keyCertSign"):
            store.snapshot()


@pytest.mark.ci
@pytest.mark.redis
def test_tls_is_verified(tmp_path: Path):
    """Only a certificate of the known authority for the very host is taken, and nothing falls back to plain text."""
    ours, theirs = Authority(tmp_path, "ours"), Authority(tmp_path, "theirs")
    certificate, key = ours.sign("server", "IP:127.0.0.1")
    port = free_port()
    options = ("--tls-port", str(port), "--tls-cert-file", str(certificate), "--tls-key-file", str(key))
    options += ("--tls-ca-cert-file", str(ours.certificate), "--tls-auth-clients", "no")
    with redis_server(tmp_path, *options) as plain:

        def reach(url: str) -> None:
            store = RedisStore(by_url(url), node="rabbit@a", instance="i")
            try:
                store.snapshot()
            finally:
                store.close()

        reach(f"rediss://127.0.0.1:{port}?ssl_ca_certs={ours.certificate}")
        for url in (
            f"rediss://127.0.0.1:{port}",
            f"rediss://127.0.0.1:{port}?ssl_ca_certs={theirs.certificate}",
            f"rediss://localhost:{port}?ssl_ca_certs={ours.certificate}",
            f"rediss://127.0.0.1:{plain.port}?ssl_ca_certs={ours.certificate}",
        ):
            with pytest.raises(StoreUnavailable):
                reach(url)

        def by_settings(ca: Path, **given: str) -> None:
            given = {"REDIS_TLS": "1", "REDIS_PORT": str(port), "RMQCLUSTER_TLS_CA": str(ca), **given}
            with closing(RedisStore(load(given, None, role="client"), node="rabbit@a", instance="i")) as store:
                store.snapshot()

        by_settings(ours.certificate, REDIS_HOST="127.0.0.1")
        by_settings(ours.certificate, REDIS_URL=f"rediss://127.0.0.1:{port}")
        for ca, host in ((theirs.certificate, "127.0.0.1"), (ours.certificate, "localhost")):
            with pytest.raises(StoreUnavailable, match="certificate verify failed"):
                by_settings(ca, REDIS_HOST=host)
        with pytest.raises(StoreUnavailable, match="No such file"):
            by_settings(tmp_path / "absent", REDIS_HOST="127.0.0.1")


@pytest.mark.redis
def test_a_client_follows_the_host_in_its_file(tmp_path: Path):
    file = tmp_path / "host"
    file.write_text("127.0.0.2\n")
    with redis_server(tmp_path) as server:
        settings = load({"REDIS_HOST_FILE": str(file), "REDIS_PORT": str(server.port)}, None, role="client")
        with closing(client.connect(settings, "test", PATIENCE_SECONDS)) as connection:
            with pytest.raises(redis.ConnectionError):
                connection.ping()

            file.write_text("127.0.0.1\r\n")

            assert connection.ping()
            assert settings.redis.address == f"127.0.0.1:{server.port}"
