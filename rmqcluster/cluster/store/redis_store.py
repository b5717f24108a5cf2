"""The store's contract on a real Redis: one member's access to the keys under the prefix.

A reading is one script, so one consistent moment. An action runs on such a reading, and its changes are written
by a second script, only if all that it read is unchanged; otherwise it is retried on a new reading. Raises
StoreUnavailable, or StoreRefused when Redis answered but denied access; after either the next call reconnects.
It trusts only what a holder of the cookie has signed.
"""

import threading
import time
import uuid
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace
from typing import Any, TypeVar

import redis

from rmqcluster.base.config.keyring import keyring
from rmqcluster.base.config.settings import Secret, Settings
from rmqcluster.base.retry import Retry
from rmqcluster.base.text import printable
from rmqcluster.cluster.core import actions as a
from rmqcluster.cluster.core.model import Announcement, ChangeNote, Lease, StoreView
from rmqcluster.cluster.core.operations import Operation
from rmqcluster.cluster.core.records import Event, Heartbeat
from rmqcluster.cluster.core.workload.report import WorkloadReport
from rmqcluster.cluster.store import client, codec, events, facts, lua, resign, workload
from rmqcluster.cluster.store.actor import Actor
from rmqcluster.cluster.store.acts import carry_out
from rmqcluster.cluster.store.address import read_address
from rmqcluster.cluster.store.contents import Contents, NewerFormat, view_of
from rmqcluster.cluster.store.expiry import Expiries
from rmqcluster.cluster.store.facts import ServerFacts
from rmqcluster.cluster.store.fields import Malformed
from rmqcluster.cluster.store.founding import clear_identity
from rmqcluster.cluster.store.heartbeat import write_heartbeat
from rmqcluster.cluster.store.keys import EVENTS_KEPT, WORKLOAD_SECONDS, Keys
from rmqcluster.cluster.store.membership import clear
from rmqcluster.cluster.store.reader import ReplyReader
from rmqcluster.cluster.store.trouble import translated
from rmqcluster.cluster.store.write_arguments import arguments
from rmqcluster.errors import StoreRefused, StoreUnavailable

SERVER_CHECK_SECONDS = 300.0  # between two checks of the server's configuration
EVENTS_AT_ONCE = 100
AGAIN_SECONDS = 0.002  # after another client changed what an action had read
UNSIGNED = "Redis is shown as it is, unverified: the brokers' cookie is not configured here (RABBITMQ_ERLANG_COOKIE)"
Connect = Callable[[Settings, str, float], Any]
T = TypeVar("T")


class Overtaken(StoreUnavailable):
    """Another client changed what an action had read."""


class RedisStore:
    """Port `Store`, bound to one node name and one instance of its supervisor; and the operator's few actions.

    `wait_for_event` and `wait_for_expiry` have a connection each and run beside the other calls; those take turns,
    from any thread.
    """

    def __init__(
        self,
        settings: Settings,
        *,
        node: str,
        instance: str,
        connect: Connect = client.connect,
        follow_seconds: float | None = None,
    ) -> None:
        self._settings, self._policy = settings, settings.policy
        self._node = node
        self._keys, self._address = Keys(settings.prefix), settings.redis.address
        seconds = client.reply_seconds(settings)
        self._racing = Retry(seconds, AGAIN_SECONDS, (Overtaken,))
        self._redis: Any = connect(settings, f"rmqcluster-{node}", seconds)
        self._follow_seconds = follow_seconds or self._policy.heartbeat_seconds
        self._follower: Any = connect(settings, f"rmqcluster-follow-{node}", self._follow_seconds + seconds)
        self._listener: Any = connect(settings, f"rmqcluster-listen-{node}", seconds)
        self._expiries = Expiries(self._listener, settings.prefix, read_address(settings.redis).database)
        self._turns = {id(one): threading.Lock() for one in (self._redis, self._follower, self._listener)}
        self._actor = Actor(node, instance, self._policy, lambda digits: uuid.uuid4().hex[:digits])
        self._reading = threading.Lock()
        self._reader = ReplyReader(self._keys, settings.cookie or None, self._policy.ttl_seconds)
        self._in_use = settings.cookie  # what the members were last seen to sign with
        self._names: frozenset[str] = frozenset({node})  # nodes whose keys are read, whatever the sets hold
        self._server_warnings: tuple[str, ...] = ()
        self._server_checked_at: float | None = None

    def write_heartbeat(self, heartbeat: Heartbeat) -> StoreView | None:
        """Write announcement and owner, and keep alive what is due; nothing if the name belongs to another instance, or
        Redis went back to an older copy. Returns what was read for it with its changes, None if nothing was written.

        Without an announcement only the lease is kept alive. An operation is written again only when Redis was
        emptied after it had begun.
        """
        written = self._act(lambda contents: write_heartbeat(contents, self._actor, heartbeat) and contents)
        return self._view(written) if written else None

    def snapshot(self) -> StoreView:
        """Everything under the prefix, read in one step; now and then also the server's configuration."""
        return self._view(self._read()[0])

    def _view(self, contents: Contents) -> StoreView:
        self._check_server()
        view = view_of(contents, self._node)
        self._names |= view.announcements.keys()
        unsigned = () if self._settings.cookie else (UNSIGNED,)
        return replace(view, warnings=(*unsigned, *self._server_warnings, *contents.warnings))

    def apply(self, action: a.StoreAction) -> bool:
        """Carry out one action in one step; False when its condition did not hold."""
        about = {getattr(action, name, None) for name in ("node", "missed")} - {None}
        return self._act(lambda contents: carry_out(contents, self._actor, action), frozenset(map(str, about)))

    def read_lease(self) -> Lease | None:
        """The lease as it is now; None when there is none that can be read."""
        return self._read()[0].lease

    def read_operation(self) -> Operation | None:
        """The operation as it is now; None when there is none that can be read."""
        return self._read()[0].operation

    def record_event(self, event: Event) -> None:
        """Append to the history; its texts are escaped and cut."""
        contents = Contents(self._keys, time.time)
        contents.tell(event)
        self._write(contents, {})

    def recent_events(self, count: int) -> list[Event]:
        """The newest events, oldest first."""
        with self._calling(self._redis):
            rows = self._redis.xrevrange(self._keys.events, count=count)
        return self._events(reversed(rows))

    def wait_for_event(self, last_id: str, seconds: float) -> list[Event]:
        """Events after `last_id` ("$": from now on). Waits at most `seconds`, and at most `follow_seconds`."""
        block_ms = max(1, int(min(seconds, self._follow_seconds) * 1000))
        with self._calling(self._follower):
            found = self._follower.xread({self._keys.events: last_id}, count=EVENTS_AT_ONCE, block=block_ms)
        return [event for _, rows in found or () for event in self._events(rows)]

    def wait_for_expiry(self, seconds: float) -> bool:
        """True as soon as Redis reports that a key under the prefix has expired, False after `seconds`.

        A hint: without such notifications it always waits the full time.
        """
        with self._calling(self._listener):
            return self._expiries.wait(seconds)

    def read_workload(self) -> tuple[WorkloadReport, float] | None:
        """The report, and its age in seconds. None if there is none that a member has written."""
        key, cookie = self._keys.workload, self._settings.cookie or None
        raw, milliseconds_left = self._run(lua.READ_LARGE, [key, str(workload.BYTES_MAX)])
        others = keyring(self._settings).accepted
        try:
            report = codec.open_signed(key, raw, cookie, workload.read, others, workload.BYTES_MAX).value
        except Malformed:
            return None
        return report and (report, max(0.0, WORKLOAD_SECONDS - milliseconds_left / 1000))

    def write_workload(self, report: WorkloadReport, age_seconds: float = 0.0) -> None:
        key, milliseconds = self._keys.workload, max(1, int(1000 * (WORKLOAD_SECONDS - age_seconds)))
        signed = codec.sign(key, report, None, keyring(self._settings).own or self._in_use)
        with self._calling(self._redis):
            self._redis.set(key, signed, px=milliseconds)

    def clear(self) -> None:
        """Delete members, master, heartbeats and the lease; record, epoch, announcements and history stay, and so
        does an operation, which goes on whatever Redis says."""
        self._act(clear)

    def clear_identity(self, cluster_id: str) -> tuple[str, ...]:
        """Forget the cluster of this id, keeping the epoch. Empty when done; otherwise the blockers:
        the names of members and of disks with data, or "record" when Redis holds another id or none."""
        return self._act(lambda contents: clear_identity(contents, cluster_id))

    def pause(self, why: str, seconds: float | None) -> None:
        """Pause automatic actions, with the reason, for so long (None: until `resume`)."""
        self._act(lambda contents: contents.put(self._keys.paused, printable(why), seconds))

    def resume(self) -> None:
        self._act(lambda contents: contents.drop(self._keys.paused))

    def note_change(self, text: str, seconds: float, node: str = "", command: str = "") -> None:
        """Name the running change in the status for so long; `node` is the member that is being restarted now."""
        note = ChangeNote(printable(text), printable(node), command)
        self._act(lambda contents: contents.put(self._keys.change, note, seconds))

    def end_change(self) -> None:
        self._act(lambda contents: contents.drop(self._keys.change))

    def note_schedulers(self, count: int) -> None:
        self._act(lambda contents: contents.put(self._keys.schedulers, count))

    def announced_with(self, cookie: Secret) -> list[Announcement]:
        """The announcements that are signed with this cookie."""
        found = self._read()[0]
        signed = {key for key, signer in found.signers.items() if signer == cookie}
        return [one for node, one in found.announcements.items() if self._keys.announcement(node) in signed]

    def sign_again(self, cookie: Secret) -> None:
        """Give all values and the history the signature of this cookie, if they have that of an accepted one."""

        def history() -> None:
            with self._calling(self._redis):
                rows = self._redis.xrevrange(self._keys.events, count=2 * EVENTS_KEPT)
            given = resign.history(rows, self._keys.events, keyring(self._settings).accepted, cookie)
            if given and not self._run(lua.REWRITE, given):
                raise Overtaken(f"Redis at {self._address}: other clients keep adding to the history; find out which")

        self._act(lambda contents: resign.values(contents, cookie), cookie=cookie)
        self._racing.call(history)

    def ping_facts(self) -> ServerFacts:
        """The server's state for `doctor`."""
        with self._calling(self._redis):
            return facts.read_facts(self._redis, lambda: client.answers_without_password(self._settings))

    def try_commands(self) -> None:
        """Use each command that a member needs, and leave Redis as it was. Without the cookie, it only reads."""
        if self._settings.cookie:
            with self._calling(self._redis):
                self._redis.eval(lua.TRY_COMMANDS.text, 0, f"{self._settings.prefix}:trial")
        self.snapshot()
        self.recent_events(1)
        self.wait_for_event("$", 0.0)

    def close(self) -> None:
        self._redis.close()
        self._follower.close()
        self._expiries.close()

    def _events(self, rows: Iterable[events.Row]) -> list[Event]:
        others = keyring(self._settings).accepted
        return [events.from_row(row, self._keys.events, self._settings.cookie or None, others) for row in rows]

    def _read(self, about: frozenset[str] = frozenset()) -> tuple[Contents, dict[str, str]]:
        reply = self._run(lua.READ, self._reader.arguments(self._names | about))
        with self._reading:
            # Read after the reply: a member learns a cookie before any other signs with it.
            self._reader.others = keyring(self._settings).accepted
            found, prints = self._reader.contents(reply)
        signers = (one for key, one in found.signers.items() if key.endswith(":announcement"))
        self._in_use = next(signers, self._in_use)
        return found, prints

    def _act(
        self, act: Callable[[Contents], T], about: frozenset[str] = frozenset(), cookie: Secret | None = None
    ) -> T:
        """Let `act` change what was read, and write its changes if what it read is unchanged."""

        def once() -> T:
            contents, prints = self._read(about)
            try:
                done = act(contents)
            except NewerFormat as key:
                raise StoreRefused(f"Redis key {key} is a later rmqcluster's: update this one") from None
            if done is False or not contents.changes or self._write(contents, prints, cookie):
                return done
            raise Overtaken(f"Redis at {self._address}: other clients keep changing the same keys; find out which")

        try:
            return once()  # nearly always succeeds, and setting up a retry is a noticeable part of a heartbeat
        except Overtaken:
            return self._racing.call(once)

    def _write(self, contents: Contents, prints: Mapping[str, str], cookie: Secret | None = None) -> bool:
        """False if anything that was read has changed."""
        if not self._settings.cookie:
            raise StoreRefused("Redis was not changed: it takes the brokers' cookie (RABBITMQ_ERLANG_COOKIE) to sign")
        cookie = cookie or keyring(self._settings).own or self._in_use
        return bool(self._run(lua.WRITE, arguments(contents, prints, cookie)))

    def _run(self, script: lua.Script, given: list[str]) -> Any:
        with self._calling(self._redis):
            try:
                return self._redis.evalsha(script.digest, 0, *given)
            except redis.exceptions.NoScriptError:  # first use, or the server was restarted
                return self._redis.eval(script.text, 0, *given)

    @contextmanager
    def _calling(self, used: Any) -> Iterator[None]:
        """Translate errors; after one, all connections are dropped, as the name may lead to another server now."""
        with self._turns[id(used)]:
            try:
                with translated(self._address):
                    yield
            except StoreUnavailable:
                used.connection_pool.disconnect()
                self._expiries.renew()
                raise

    def _check_server(self) -> None:
        now = time.monotonic()
        if self._server_checked_at is not None and now - self._server_checked_at < SERVER_CHECK_SECONDS:
            return
        with self._calling(self._redis):
            policy = facts.eviction_policy(self._redis.info("memory"))
        warnings = []
        if policy != "noeviction":
            shown = "unknown" if policy is None else policy
            warnings.append(
                f"Redis at {self._address} may evict coordination keys (maxmemory-policy {shown}); set it to noeviction"
            )
        if read_address(self._settings.redis).login and client.answers_without_password(self._settings):
            warnings.append(f"Redis at {self._address} answers without a password; set requirepass or a user list")
        self._server_warnings, self._server_checked_at = tuple(warnings), now
