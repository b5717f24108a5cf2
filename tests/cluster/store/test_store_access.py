"""The access list: the commands that are named are enough, and each of them is needed."""

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from rmqcluster.base.config.settings import Secret, Settings
from rmqcluster.cluster.core import actions as a
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.core.records import Event, Heartbeat
from rmqcluster.cluster.store.keys import CHANNELS, COMMANDS
from rmqcluster.cluster.store.redis_store import RedisStore
from rmqcluster.errors import StoreRefused, StoreUnavailable
from tests.cluster.store.store_bench import POLICY, announcement, settings_for
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.redis_server import RedisServer, redis_server

pytestmark = pytest.mark.redis
PASSWORD = "node-password"
ALONE = replace(POLICY, size=1)
HEARING = "subscribe"


@pytest.fixture(scope="module")
def listed(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RedisServer]:
    """A server whose default user is off; `admin` may do everything."""
    directory: Path = tmp_path_factory.mktemp("acl")
    users = directory / "users.acl"
    users.write_text(f"user default off\nuser admin on >{PASSWORD} ~* &* +@all\n")
    with redis_server(directory, "--aclfile", str(users), "--notify-keyspace-events", "Ex") as running:
        yield running


def allow(server: RedisServer, prefix: str, commands: tuple[str, ...], channels: tuple[str, ...] = CHANNELS) -> None:
    with server.admin(username="admin", password=PASSWORD) as admin:
        admin.execute_command(
            *("ACL", "SETUSER", "node", "reset", "on", f">{PASSWORD}", f"~{prefix}:*", "-@all", "resetchannels"),
            *(f"&{channel}" for channel in channels),
            *(f"+{command}" for command in commands),
        )
        admin.script_flush()


def hears(settings: Settings, seconds: float) -> bool:
    """Does it hear that a key has expired?"""
    store = RedisStore(settings, node="rabbit@a", instance="i")
    try:
        store.wait_for_expiry(0.1)
        store.pause("test", 0.2)
        return store.wait_for_expiry(seconds)
    finally:
        store.close()


def live(settings: Settings) -> tuple[str, ...]:
    """One of each thing that the code asks of Redis; the warnings of the last reading."""
    store = RedisStore(settings, node="rabbit@a", instance="i")
    short_lived = replace(settings, policy=replace(settings.policy, ttl_seconds=0.01))
    other = RedisStore(short_lived, node="rabbit@b", instance="j")
    try:
        assert store.apply(a.StartOperation(OperationKind.FORGET, "rabbit@b", 60.0, "test"))  # not during a roll call
        for one, name, instance in ((store, "rabbit@a", "i"), (other, "rabbit@b", "j")):
            one.write_heartbeat(Heartbeat(announcement(name, instance), True, False, False))
        assert store.apply(a.ClaimFounding())
        store.write_heartbeat(Heartbeat(announcement("rabbit@a", "i", beat_sequence=2), True, False, True))
        assert store.apply(a.OfferFounder("rabbit@a"))
        assert store.apply(a.AbandonClaim("test"))
        assert store.apply(a.RestoreRecord("c1", 1, None))
        assert store.apply(a.TakeOwnership("i"))
        assert store.apply(a.TakeLease(0))
        store.write_heartbeat(Heartbeat(announcement("rabbit@a", "i", beat_sequence=3), True, True, False))
        epoch = store.snapshot().epoch
        assert store.apply(a.SetMaster("rabbit@a", "rabbit@a", epoch, "test"))
        wait_until(lambda: store.apply(a.RemoveMember("rabbit@b", epoch, "test")), PATIENCE_SECONDS, "b is removed")
        assert other.apply(a.Leave(final=True))
        assert store.apply(a.ForgetName("rabbit@b", epoch))
        operation = store.read_operation()
        assert operation is not None
        assert store.apply(a.EndOperation(operation, "done", "test"))
        assert store.read_lease() is not None
        store.record_event(Event("rabbit@a", "k", "t"))
        assert len(store.recent_events(1)) == 1
        store.wait_for_event("0", 0.01)
        store.pause("test", 60)
        store.resume()
        store.note_change("test", 60)
        store.end_change()
        assert store.ping_facts().asks_password
        warnings = store.snapshot().warnings
        assert store.apply(a.ReleaseLease("test"))
        store.apply(a.Leave(final=True))
        store.clear()
        assert store.clear_identity("c1") == ()
        return warnings
    finally:
        store.close()
        other.close()


def in_database(server: RedisServer, database: int) -> Settings:
    settings = settings_for(server.port, PASSWORD, user="node", policy=ALONE)
    return replace(settings, redis=replace(settings.redis, url=Secret(f"redis://127.0.0.1:{server.port}/{database}")))


@pytest.mark.parametrize("database", [0, 1])
def test_the_named_commands_are_enough(listed: RedisServer, database: int):
    """With `default off` and exactly these commands on our keys everything works, without a warning."""
    settings = in_database(listed, database)
    allow(listed, settings.prefix, COMMANDS)
    assert live(settings) == ()
    assert hears(settings, PATIENCE_SECONDS)


@pytest.mark.parametrize("command", [one for one in COMMANDS if one != HEARING])
def test_each_named_command_is_needed(listed: RedisServer, command: str):
    """Without any one of them something is refused: the list holds nothing more than the code needs."""
    settings = in_database(listed, 1)
    allow(listed, settings.prefix, tuple(one for one in COMMANDS if one != command))
    with pytest.raises(StoreRefused, match="denies a command or key"):
        live(settings)


@pytest.mark.parametrize(("commands", "channels"), [(set(COMMANDS) - {HEARING}, CHANNELS), (set(COMMANDS), ())])
def test_hearing_of_expiries_is_needed_for_nothing_else(
    listed: RedisServer, commands: set[str], channels: tuple[str, ...]
):
    """Without SUBSCRIBE or its channel expiries are not heard, and nothing is refused."""
    settings = settings_for(listed.port, PASSWORD, user="node", policy=ALONE)
    allow(listed, settings.prefix, tuple(commands), channels)
    assert live(settings) == ()
    assert not hears(settings, 2)


def test_keys_of_others_are_out_of_reach(listed: RedisServer):
    """The same user under another prefix is refused, inside scripts too."""
    settings = settings_for(listed.port, PASSWORD, user="node", policy=ALONE)
    allow(listed, "elsewhere", COMMANDS)
    with pytest.raises(StoreUnavailable):
        live(settings)
