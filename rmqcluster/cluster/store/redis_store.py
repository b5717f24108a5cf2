"""`RedisStore`, through which supervisors and commands read and change the cluster's state in Redis.

One Lua script reads all keys except the history and the workload report, so a *reading* is consistent. An action runs
in Python on such a reading. A second script writes the action's changes, but only if everything that it read is
unchanged; otherwise the action is retried on a new reading.

Values that carry rights or identity are signed with the Erlang cookie, and are not trusted without a valid signature.
A few, such as the heartbeats and the master label, are unsigned (see `keys.py`). A process that has no cookie reads
everything unverified, and cannot carry out actions.

Every call can raise StoreUnavailable, or StoreRefused if waiting will not help, as after a refused login. After an
error from Redis or the network, the next call reconnects.

At a cookie rotation, the values and the history are signed again, for members that will know only the new cookie.
"""

import threading
import time
import uuid
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from typing import Any, TypeVar

import redis

from rmqcluster.base.config.keyring import keyring
from rmqcluster.base.config.settings import Secret, Settings
from rmqcluster.base.retry import Retry
from rmqcluster.base.text import printable
from rmqcluster.cluster.core import actions
from rmqcluster.cluster.core.model import Announcement, ChangeNote, Lease, StoreView
from rmqcluster.cluster.core.operations import Operation
from rmqcluster.cluster.core.records import Event, Heartbeat
from rmqcluster.cluster.core.workload.report import WorkloadReport
from rmqcluster.cluster.store import client, codec, events, facts, lua, workload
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
AGAIN_SECONDS = 0.002  # the pause before an action is retried after a conflict
UNSIGNED = "Redis is shown as it is, unverified: the brokers' cookie is not configured here (RABBITMQ_ERLANG_COOKIE)"
Connect = Callable[[Settings, str, float], Any]  # takes the settings, the client's name and its timeout
T = TypeVar("T")


class Overtaken(StoreUnavailable):
    """Another client changed a key between an action's reading and its write."""


class RedisStore:
    """One process's access to Redis, which acts as `node` and as one `instance` (run) of its supervisor.

    It implements the supervisor's `Store` protocol, and adds the few actions of the operator's commands. Any thread may
    call it. `wait_for_event` and `wait_for_expiry` block, so each has a connection of its own. All other calls take
    turns on a third one.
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
        self._settings = settings
        self._policy = settings.policy
        self._node = node
        self._keys = Keys(settings.prefix)
        self._address = settings.redis.address
        seconds = client.reply_seconds(settings)
        self._conflict_retry = Retry(seconds, AGAIN_SECONDS, (Overtaken,))
        self._redis: Any = connect(settings, f"rmqcluster-{node}", seconds)
        self._follow_seconds = follow_seconds or self._policy.heartbeat_seconds
        self._follower: Any = connect(settings, f"rmqcluster-follow-{node}", self._follow_seconds + seconds)
        self._listener: Any = connect(settings, f"rmqcluster-listen-{node}", seconds)
        self._expiries = Expiries(self._listener, settings.prefix, read_address(settings.redis).database)
        self._connection_locks = {
            id(connection): threading.Lock() for connection in (self._redis, self._follower, self._listener)
        }
        self._actor = Actor(node, instance, self._policy, lambda digits: uuid.uuid4().hex[:digits])
        self._reader_lock = threading.Lock()
        self._reader = ReplyReader(self._keys, settings.cookie or None, self._policy.ttl_seconds)
        self._cookie_in_use = settings.cookie  # the cookie with which the members were last seen to sign
        # These nodes' keys are read even if Redis' sets of names no longer list them.
        self._nodes_to_read: frozenset[str] = frozenset({node})
        self._server_warnings: tuple[str, ...] = ()
        self._server_checked_at: float | None = None

    def write_heartbeat(self, heartbeat: Heartbeat) -> StoreView | None:
        """Write this node's announcement, and renew the keys that `heartbeat` asks to keep alive.

        Returns the reading on which the write was based, with the changes applied. Returns None without writing if
        another instance owns the node name, or if Redis has gone back to an older copy. If Redis was emptied during
        the operation that this node carries out, its record is restored.
        """
        updated = self._act(lambda contents: write_heartbeat(contents, self._actor, heartbeat) and contents)
        return self._view(updated) if updated else None

    def snapshot(self) -> StoreView:
        """Read the cluster's state in one atomic step. Every few minutes, also check the server's configuration."""
        return self._view(self._read()[0])

    def _view(self, contents: Contents) -> StoreView:
        """Summarise a reading for this node, together with the warnings about the server and its keys."""
        self._check_server()
        view = view_of(contents, self._node)
        self._nodes_to_read |= view.announcements.keys()
        cookie_warnings = () if self._settings.cookie else (UNSIGNED,)
        return replace(view, warnings=(*cookie_warnings, *self._server_warnings, *contents.warnings))

    def apply(self, action: actions.StoreAction) -> bool:
        """Carry out an action atomically.

        Returns False if its condition did not hold, or if it would overwrite a value in a later release's format.
        """
        named_nodes = {getattr(action, name, None) for name in ("node", "missed")} - {None}
        return self._act(lambda contents: carry_out(contents, self._actor, action), frozenset(map(str, named_nodes)))

    def read_lease(self) -> Lease | None:
        """Read the current lease. Returns None if there is no valid one."""
        return self._read()[0].lease

    def read_operation(self) -> Operation | None:
        """Read the record of the current operation. Returns None if there is no valid one."""
        return self._read()[0].operation

    def record_event(self, event: Event) -> None:
        """Append an event to the history. Its texts are escaped, and shortened if necessary."""
        contents = Contents(self._keys, time.time)
        contents.tell(event)
        self._write(contents, {})

    def recent_events(self, count: int) -> list[Event]:
        """Return the newest `count` events, oldest first."""
        with self._calling(self._redis):
            rows = self._redis.xrevrange(self._keys.events, count=count)
        return self._events(reversed(rows))

    def wait_for_event(self, last_id: str, seconds: float) -> list[Event]:
        """Return up to 100 events after `last_id`, and wait for one if there is none yet. "$" means from now on.

        The wait lasts at most `seconds`, and never longer than the `follow_seconds` that the store was created with.
        """
        block_ms = max(1, int(min(seconds, self._follow_seconds) * 1000))
        with self._calling(self._follower):
            streams = self._follower.xread({self._keys.events: last_id}, count=EVENTS_AT_ONCE, block=block_ms)
        return [event for _, rows in streams or () for event in self._events(rows)]

    def wait_for_expiry(self, seconds: float) -> bool:
        """Wait up to `seconds` for Redis to report that one of our keys has expired, and return whether it did.

        This is only a hint: if the server sends no such notifications, the call always waits the full time.
        """
        with self._calling(self._listener):
            return self._expiries.wait(seconds)

    def read_workload(self) -> tuple[WorkloadReport, float] | None:
        """Return the workload report and its age in seconds, or None if there is no validly signed one."""
        key = self._keys.workload
        cookie = self._settings.cookie or None
        raw, milliseconds_left = self._run(lua.READ_LARGE, [key, str(workload.BYTES_MAX)])
        others = keyring(self._settings).accepted
        try:
            report = codec.open_signed(key, raw, cookie, workload.read, others, workload.BYTES_MAX).value
        except Malformed:
            return None
        return report and (report, max(0.0, WORKLOAD_SECONDS - milliseconds_left / 1000))

    def write_workload(self, report: WorkloadReport, age_seconds: float = 0.0) -> None:
        """Store a workload report that is already `age_seconds` old. Readers derive its age from the key's TTL."""
        key = self._keys.workload
        milliseconds = max(1, int(1000 * (WORKLOAD_SECONDS - age_seconds)))
        signed = codec.sign(key, report, None, keyring(self._settings).own or self._cookie_in_use)
        with self._calling(self._redis):
            self._redis.set(key, signed, px=milliseconds)

    def clear(self) -> None:
        """Delete the set of members, their heartbeats, the master label and the lease.

        The cluster record, the epoch, the announcements and the history stay. So does the record of an operation,
        because deleting it would not stop the operation.
        """
        self._act(clear)

    def clear_identity(self, cluster_id: str) -> tuple[str, ...]:
        """Delete the record of the cluster with this id, so that a new cluster can be founded. The epoch stays.

        Returns an empty tuple on success. Otherwise it returns the nodes that are registered, are alive or may have
        data, or `founding.NOT_ON_RECORD` if Redis holds another cluster's record or none.
        """
        return self._act(lambda contents: clear_identity(contents, cluster_id))

    def pause(self, why: str, seconds: float | None) -> None:
        """Pause the supervisors' automatic actions for `seconds`, or until `resume` if that is None."""
        self._act(lambda contents: contents.put(self._keys.paused, printable(why), seconds))

    def resume(self) -> None:
        self._act(lambda contents: contents.drop(self._keys.paused))

    def note_change(self, text: str, seconds: float, node: str = "", command: str = "") -> None:
        """Show in the status, for `seconds`, that a planned change is under way.

        `node` is the member that is being restarted now. `command` lets a command recognise its own note later.
        """
        note = ChangeNote(printable(text), printable(node), command)
        self._act(lambda contents: contents.put(self._keys.change, note, seconds))

    def end_change(self) -> None:
        """Delete the note that `note_change` wrote."""
        self._act(lambda contents: contents.drop(self._keys.change))

    def note_schedulers(self, count: int) -> None:
        """Record how many schedulers `up` has deployed, so that the status can tell when all of them are down."""
        self._act(lambda contents: contents.put(self._keys.schedulers, count))

    def announced_with(self, cookie: Secret) -> list[Announcement]:
        """Return the announcements that are signed with this cookie."""
        contents = self._read()[0]
        signed_keys = {key for key, signer in contents.signers.items() if signer == cookie}
        return [
            announcement
            for node, announcement in contents.announcements.items()
            if self._keys.announcement(node) in signed_keys
        ]

    def sign_again(self, cookie: Secret) -> None:
        """Sign the values of a reading and the history with `cookie`, but only those that an accepted cookie signed.

        The workload report and values in a later release's format are left as they are.
        """

        def rewrite_history() -> None:
            with self._calling(self._redis):
                rows = self._redis.xrevrange(self._keys.events, count=2 * EVENTS_KEPT)
            script_arguments = _history_signed_again(rows, self._keys.events, keyring(self._settings).accepted, cookie)
            if script_arguments and not self._run(lua.REWRITE, script_arguments):
                raise Overtaken(f"Redis at {self._address}: other clients keep adding to the history; find out which")

        self._act(lambda contents: _sign_values_again(contents, cookie), cookie=cookie)
        self._conflict_retry.call(rewrite_history)

    def ping_facts(self) -> ServerFacts:
        """Read the server's state and configuration, for `rmqcluster doctor`."""
        with self._calling(self._redis):
            return facts.read_facts(self._redis, lambda: client.answers_without_password(self._settings))

    def try_commands(self) -> None:
        """Check that Redis permits each command that a member needs, and leave its contents as they were.

        Without the cookie, only the commands that read are tried.
        """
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

    def _read(self, extra_nodes: frozenset[str] = frozenset()) -> tuple[Contents, dict[str, str]]:
        """Read the cluster's keys, including those of `extra_nodes`. Return them with their fingerprints."""
        reply = self._run(lua.READ, self._reader.arguments(self._nodes_to_read | extra_nodes))
        with self._reader_lock:
            # Load the keyring only after the reply has come. Every member learns a new cookie before any member
            # signs with it, so this keyring covers all signatures in the reply.
            self._reader.others = keyring(self._settings).accepted
            contents, fingerprints = self._reader.contents(reply)
        signers = (signer for key, signer in contents.signers.items() if key.endswith(":announcement"))
        self._cookie_in_use = next(signers, self._cookie_in_use)
        return contents, fingerprints

    def _act(
        self, act: Callable[[Contents], T], extra_nodes: frozenset[str] = frozenset(), cookie: Secret | None = None
    ) -> T:
        """Call `act` on a fresh reading, write its changes, and return its result.

        Nothing is written if `act` returns False. If another client has changed what it read, it is called again on a
        new reading, for as long as one reply may take. After that, Overtaken is raised.
        """

        def attempt() -> T:
            contents, fingerprints = self._read(extra_nodes)
            try:
                result = act(contents)
            except NewerFormat as key:
                raise StoreRefused(f"Redis key {key} is a later rmqcluster's: update this one") from None
            if result is False or not contents.changes or self._write(contents, fingerprints, cookie):
                return result
            raise Overtaken(f"Redis at {self._address}: other clients keep changing the same keys; find out which")

        try:
            # The first attempt nearly always succeeds, and setting up a retry is a noticeable part of a
            # heartbeat's cost.
            return attempt()
        except Overtaken:
            return self._conflict_retry.call(attempt)

    def _write(self, contents: Contents, fingerprints: Mapping[str, str], cookie: Secret | None = None) -> bool:
        """Sign and write the changes in `contents`.

        Returns False, without writing, if a key that was read has changed. Raises StoreRefused if no cookie is set.
        """
        if not self._settings.cookie:
            raise StoreRefused("Redis was not changed: it takes the brokers' cookie (RABBITMQ_ERLANG_COOKIE) to sign")
        cookie = cookie or keyring(self._settings).own or self._cookie_in_use
        return bool(self._run(lua.WRITE, arguments(contents, fingerprints, cookie)))

    def _run(self, script: lua.Script, script_arguments: list[str]) -> Any:
        """Run a Lua script by its digest, and send its source only if Redis does not have it."""
        with self._calling(self._redis):
            try:
                return self._redis.evalsha(script.digest, 0, *script_arguments)
            except redis.exceptions.NoScriptError:  # first use, or the server was restarted
                return self._redis.eval(script.text, 0, *script_arguments)

    @contextmanager
    def _calling(self, connection: Any) -> Iterator[None]:
        """Hold the lock of a connection during a call, and translate redis-py's errors into ours.

        After an error, this connection and the subscription to expiries reconnect, because the host name may now lead
        to another server.
        """
        with self._connection_locks[id(connection)]:
            try:
                with translated(self._address):
                    yield
            except StoreUnavailable:
                connection.connection_pool.disconnect()
                self._expiries.renew()
                self._address = self._settings.redis.address
                raise

    def _check_server(self) -> None:
        """Renew the warnings about the server's eviction policy and a missing password, if they are due for a check."""
        now = time.monotonic()
        if self._server_checked_at is not None and now - self._server_checked_at < SERVER_CHECK_SECONDS:
            return
        with self._calling(self._redis):
            policy = facts.eviction_policy(self._redis.info("memory"))
        warnings = []
        if policy != "noeviction":
            policy_name = "unknown" if policy is None else policy
            warnings.append(
                f"Redis at {self._address} may evict coordination keys (maxmemory-policy {policy_name}); "
                "set it to noeviction"
            )
        if read_address(self._settings.redis).login and client.answers_without_password(self._settings):
            warnings.append(f"Redis at {self._address} answers without a password; set requirepass or a user list")
        self._server_warnings = tuple(warnings)
        self._server_checked_at = now


def _sign_values_again(s: Contents, cookie: Secret) -> None:
    """Rewrite each value in the reading `s` that another cookie has signed, and keep its TTL.

    The caller's write then signs them with `cookie`. Values in a later release's format are left alone.
    """
    for key, signer in s.signers.items():
        value = s.get(key) if signer != cookie and key not in s.newer else None
        if value is not None:
            s.put(key, value, s.seconds_left(key))


def _history_signed_again(
    newest_first: Sequence[events.Row], key: str, accepted: Collection[Secret], cookie: Secret
) -> list[str]:
    """Return the arguments for `lua.REWRITE` that sign the stream's entries with `cookie`.

    The list is empty if no entry would change. An entry that none of the `accepted` cookies has signed stays as it is.
    """
    entry_arguments = []
    has_changes = False
    for row_id, old_fields in reversed(newest_first):
        fields = events.signed_again(old_fields or {}, key, accepted, cookie)
        has_changes |= fields != old_fields
        entry_arguments += [row_id, str(2 * len(fields)), *(text for pair in fields.items() for text in pair)]
    return [key, newest_first[0][0], *entry_arguments] if has_changes else []
