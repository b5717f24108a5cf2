"""Two cookies in one Redis: who accepts which, and what is left for those that only know the new one."""

from contextlib import ExitStack, closing
from dataclasses import replace

import pytest

from rmqcluster.base.config.keyring import COOKIE_FILE, KEYRING_FILE, Keyring, keyring
from rmqcluster.base.config.settings import Paths, Secret
from rmqcluster.cluster.core.model import Announcement, BrokerPhase, DiskKind, Marker, Stage
from rmqcluster.cluster.core.records import Event, Heartbeat
from rmqcluster.cluster.store.redis_store import RedisStore
from rmqcluster.errors import ConfigurationError
from rmqcluster.operate.cookie_rotation import unreachable
from rmqcluster.supervisor.agent.journal import Journal
from rmqcluster.supervisor.run.start import settle_cookie
from tests.cluster.store.store_bench import settings_for

pytestmark = pytest.mark.redis
OLD, NEW, OTHER = Secret("old"), Secret("new"), Secret("other")


class Node:
    def __init__(self, port, home, cookie, **more):
        home.mkdir()
        self.home, self.name = home, f"rabbit@{home.name}"
        self.settings = replace(settings_for(port), node=self.name, cookie=cookie, paths=Paths(home=home), **more)
        self.settings = replace(self.settings, prefix="shared")
        self.store = RedisStore(self.settings, node=self.name, instance=home.name)

    def has(self, own, *listed):
        (self.home / COOKIE_FILE).write_text(own.value)
        if listed:
            (self.home / KEYRING_FILE).write_text("".join(f"{one.value}\n" for one in listed))
        return self

    def announce(self, cluster="ours"):
        said = Announcement(self.name, self.home.name, DiskKind.DATA, BrokerPhase.READY, cluster)
        assert self.store.write_heartbeat(Heartbeat(said, registered=False, keep_lease=False, keep_claim=False))

    def hears(self):
        return sorted(name.removeprefix("rabbit@") for name in self.store.snapshot().announcements)

    def starts(self):
        settle_cookie(self.settings, Marker("ours", Stage.MEMBER, 1), Journal(self.name, "text"))
        return (self.home / COOKIE_FILE).read_text(), (self.home / KEYRING_FILE).exists()


@pytest.fixture
def node(server, tmp_path):
    server.admin().flushall()
    with ExitStack() as stack:

        def made(name, cookie, **more):
            found = Node(server.port, tmp_path / name, cookie, **more)
            stack.enter_context(closing(found.store))
            return found

        yield made


@pytest.mark.parametrize(
    ("configured", "own", "listed", "wanted"),
    [
        (OLD, OLD, (), Keyring((OLD,))),
        (OLD, OLD, (OLD, NEW), Keyring((OLD, NEW), OLD, NEW)),
        (OLD, NEW, (OLD, NEW), Keyring((NEW, OLD), NEW, NEW)),
        (NEW, NEW, (OLD, NEW), Keyring((NEW,))),
        (OTHER, NEW, (OLD, NEW), Keyring((OTHER,))),
    ],
)
def test_which_cookies_a_member_accepts(node, configured, own, listed, wanted):
    assert keyring(node("a", configured).has(own, *listed).settings) == wanted


def test_members_hear_each_other_at_every_stage(node):
    a, b, command = node("a", OLD), node("b", OLD), node("command", OLD, other_cookies=(NEW,))
    for stage in ((a, OLD), (b, OLD), (a, NEW), (b, NEW)):
        stage[0].has(stage[1], OLD, NEW)
        a.announce()
        b.announce()
        command.store.pause(str(stage), None)
        assert a.hears() == b.hears() == command.hears() == ["a", "b"]
        assert a.store.snapshot().paused == b.store.snapshot().paused == str(stage)

    restarted, stranger = node("c", NEW), node("d", OLD)
    assert (restarted.hears(), stranger.hears()) == (["a", "b"], [])
    assert restarted.store.snapshot().paused is not None


def test_what_lasts_is_signed_again_and_what_was_forged_is_not(node):
    old, new, forger = node("a", OLD), node("b", NEW), node("c", OTHER)
    old.store.pause("for long", None)
    old.store.note_change("for a while", 100)
    old.store.record_event(Event("a", "true", "it happened"))
    forger.store.record_event(Event("a", "false", "it did not"))
    forger.announce()
    before = old.store.recent_events(10)

    node("command", OLD, other_cookies=(NEW,)).store.sign_again(NEW)

    found = new.store.snapshot()
    assert (found.paused, found.change.text, found.announcements) == ("for long", "for a while", {})
    assert new.store.recent_events(10) == before
    assert [one.kind for one in before] == ["true", "unsigned"]
    assert old.store.snapshot().paused is None


def test_a_member_that_crashes_midway_keeps_the_cookie_in_use(node):
    assert node("a", OLD).has(NEW, OLD, NEW).starts() == ("new", True)
    assert node("b", OLD).has(OLD, OLD, NEW).starts() == ("old", True)
    assert node("c", NEW).has(NEW, OLD, NEW).starts() == ("new", False)


def test_a_volume_that_missed_the_switch_follows_its_own_cluster_only(node):
    peer, retired, crashed = node("a", NEW), node("b", NEW).has(OLD), node("c", OLD).has(OLD, OLD, NEW)
    peer.announce("theirs")
    with pytest.raises(ConfigurationError, match="holds another cookie"):
        retired.starts()

    peer.announce()

    assert (retired.starts(), crashed.starts()) == (("new", False), ("new", True))


def test_an_unreachable_member_blocks_the_switch_but_not_its_end():
    assert unreachable({"a": OLD, "b": None}, NEW) == unreachable({"a": OLD, "b": None}, None) == ["b"]
    assert unreachable({"a": OLD, "b": None, "c": NEW}, NEW) == []
