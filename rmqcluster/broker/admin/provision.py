"""Accounts, permissions and topology, brought into the committed cluster by the lease holder alone.

A stamp in the cluster itself (the global parameter `rmqcluster`) identifies what was provisioned: a hash under
the cookie over accounts, passwords and definitions. It is written last, so an interrupted run is done
again; every step can be repeated. Only rows that were edited or lost are imported, so drift stays until the operator
agrees to its correction.
"""

import base64
import json
import math
import re
import time
from collections import Counter
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from rmqcluster.base.config.secrets import verbatim
from rmqcluster.base.config.settings import Account, Secret, Settings
from rmqcluster.base.config.signatures import signer
from rmqcluster.base.retry import Retry
from rmqcluster.broker.account import password_hash
from rmqcluster.broker.conf import operator_files
from rmqcluster.broker.conf.generated import FOUNDING_VHOST, default_vhost
from rmqcluster.broker.definitions import applied, leftovers, live, wanted_rows
from rmqcluster.broker.definitions.applied import Applied, DefinitionsSource
from rmqcluster.broker.definitions.comparison import Action, Cause, RowDifference, compare, is_lasting
from rmqcluster.broker.definitions.default_rows import default_rows
from rmqcluster.broker.definitions.desired import PARAMETER, wanted_stamp, with_hash
from rmqcluster.broker.definitions.leftovers import Thing
from rmqcluster.broker.definitions.live import Live
from rmqcluster.broker.definitions.policy_copies import is_copy
from rmqcluster.broker.definitions.reading import Definitions
from rmqcluster.broker.definitions.wanted_rows import History, Wanted
from rmqcluster.broker.node.ctl import Ctl
from rmqcluster.cluster.core.differences import MemberFiles, stamp_wanted
from rmqcluster.cluster.core.queues.facts import QueueReport
from rmqcluster.errors import CommandFailed, ConfigurationError, OperationRefused

SETTLE_SECONDS = 30.0  # an import on 3.10 continues after its command has ended
COMPARE_SECONDS = 25.0  # queues are inspected far more often while members change
_POLL_SECONDS = 0.25
_LOGIN = re.compile(r"://[^/\s]*@|://\S*$")  # RabbitMQ quotes a URI that it refuses, and its words may be cut
Complete = Callable[[Definitions | None], Definitions | None]


@dataclass(frozen=True, slots=True)
class Compared:
    """One reading of the broker, against what `source` asks for."""

    broker: Live
    source: DefinitionsSource
    wanted: Wanted
    history: History
    differences: Sequence[RowDifference]
    is_trusted: bool = True  # not if `source` is from an unsigned record

    @property
    def record(self) -> dict[str, Any]:
        return dict(self.broker.parameter(PARAMETER))


def read_live(ctl: Ctl) -> Live:
    return live.parse(ctl.read_json(live.EXPRESSION, deadline_seconds=live.SECONDS))


def compared(
    broker: Live, source: DefinitionsSource, settings: Settings, complete: Complete, own_stamp: str = ""
) -> Compared:
    """Pure. If the cluster has `own_stamp`, an earlier release has provisioned just that source."""
    hashes = {row["name"]: str(row.get("password_hash")) for row in broker.definitions["users"]}
    accounts = tuple(_as_stored(account, hashes.get(account.name, "")) for account in settings.accounts)
    definitions, record = complete(source.definitions), broker.parameter(PARAMETER)
    wanted = wanted_rows.wanted(replace(settings, accounts=accounts), definitions, source.quorum_vhosts)
    history = wanted_rows.history(record, wanted if record.get("stamp") == own_stamp else None)
    return Compared(broker, source, wanted, history, compare(wanted, broker, history))


def _distrusted(recorded: Compared, own: Compared) -> Compared:
    """What only an unsigned record asks for is drift, which only the operator's own file can correct."""

    def is_only_recorded(difference: RowDifference) -> bool:
        if difference.key not in recorded.wanted.rows:  # such as the copy of a policy
            return difference.cause is Cause.EDIT and difference not in own.differences
        return difference.is_due and recorded.wanted.rows[difference.key] != own.wanted.rows.get(difference.key)

    differences = [
        replace(difference, cause=Cause.DRIFT) if is_only_recorded(difference) else difference
        for difference in recorded.differences
    ]
    return replace(recorded, differences=differences, is_trusted=False)


class Provisioner:
    """Port `Commands`; slow, for a worker thread. `Replicas` has the commands on queues.

    `complete` adds to a file's definitions what the settings call for.
    """

    def __init__(
        self,
        settings: Settings,
        definitions: Definitions | None,
        acts: Ctl,
        complete: Complete = lambda definitions: definitions,
        *,
        sleep: Callable[[float], None] = time.sleep,
        monotonic: Callable[[], float] = time.monotonic,
    ) -> None:
        self._settings, self._acts, self._complete, self._monotonic = settings, acts, complete, monotonic
        self._source = DefinitionsSource(definitions, settings.quorum_vhosts)
        self._file, self._accounts = self._source.fingerprint, wanted_stamp(settings, complete(None))[:16]
        self.stamp, self.origin = wanted_stamp(settings, complete(definitions)), f"{self._accounts}-{self._file}"
        # Alone, until the supervisor tells of the others.
        only_me = MemberFiles(frozenset({self._accounts}), frozenset({self._file}), are_all=True)
        self.members: Callable[[], MemberFiles] = lambda: only_me
        self._findings = QueueReport()  # of the last comparison
        self._compared_at = -math.inf
        self._lasting: frozenset[str] = frozenset()  # the labels of the queues that have to exist
        self._things: frozenset[Thing] | None = None  # None while the cluster has another configuration
        self._stubborn: frozenset[str] = frozenset()  # rows that seem to be missing right after their import
        upkeep = acts.replicas
        self.grow, self.rebalance = upkeep.grow, upkeep.rebalance
        self.forget, self.drain, self.revive = upkeep.forget, upkeep.drain, upkeep.revive
        self.prepare_stop = upkeep.prepare_stop
        self.repair_streams = upkeep.repair_streams
        self.count_try = acts.repairs.count_try
        self.restart_parts = acts.repairs.restart_parts
        self.rebuild_replica = acts.repairs.rebuild_replica
        self.relocation = acts.relocation
        alone = acts.recovery
        self.prepare_boot, self.release, self.settle = alone.prepare_boot, alone.release, alone.settle
        self.load_tables = acts.tables.load
        self.join, self.strange_contents, self.within = acts.join, acts.strange_contents, acts.within
        self._settling = Retry(SETTLE_SECONDS, _POLL_SECONDS, sleep=sleep, monotonic=monotonic)

    def glance_at_queues(self) -> QueueReport:
        return self._acts.replicas.look()

    def queues(self) -> QueueReport:
        """The part `queues` of port `Commands`, with what differs from the definitions."""
        report = self._acts.replicas.queues()
        is_minority = 2 * len(report.running) < len(report.members)  # its metadata may be old, or slow to read
        if not is_minority and self._monotonic() - self._compared_at >= COMPARE_SECONDS:
            with suppress(CommandFailed):  # replicas matter more, and the last findings stand
                self._note(self._in_force())
        return replace(
            report,
            absent=tuple(sorted(self._lasting - {one.label for one in report.queues})),
            leftovers=tuple(map(leftovers.in_words, self._left(report))),
            other_leftovers=self._findings.other_leftovers,
            drift=self._findings.drift,
            needs_provisioning=self._findings.needs_provisioning,
        )

    def provision(self, cluster_id: str) -> None:
        """Import what was edited or lost, and bring the record up to date. Raises CommandFailed; then run it again."""
        now = self._in_force()
        last, members = applied.read(now.record), self.members()
        is_own = now.source is self._source
        held = last.still_held(members) if last and (not is_own or last.files[0] == self._file) else ()
        files = last.files if last and not is_own else applied.lineage(self._file, last, held)
        stamp = stamp_wanted(self.stamp, self.origin, *applied.stamp_in(now.record))
        self._bring(now, {"cluster_id": cluster_id, "stamp": stamp}, files, held)

    def apply(self, request: str) -> str:
        """The part `apply` of port `Commands`. Raises OperationRefused or CommandFailed."""
        # As a read, which starts no VM: at worst a second try finds nothing, and that is refused.
        handed, members = self._acts.read_json(live.TAKE_OVER), self.members()
        if not isinstance(handed, dict) or handed.get("name") != request:
            raise OperationRefused("the definitions have not reached the monitor's broker: type the command again")
        if members.settings - {self._accounts}:
            raise OperationRefused("the members differ in their settings or release: finish that change first")
        source = DefinitionsSource(handed["definitions"], tuple(handed["quorum_vhosts"]))
        try:
            operator_files.check_needs(Path("the definitions"), source.definitions, self._settings)
        except ConfigurationError as error:
            raise OperationRefused(str(error)) from error
        now = compared(read_live(self._acts), source, self._settings, self._complete)
        last, (stamp, covers) = applied.read(now.record), applied.stamp_in(now.record)
        if last is None:
            raise OperationRefused("the cluster has not been provisioned yet: type the command again")
        absent = () if members.are_all else (*last.held, last.files[0])
        held = tuple(sorted({*members.files, *absent} - {source.fingerprint}))
        agreed = set(handed["agreed"])
        is_current = any(origin.startswith(self._accounts) for origin in covers)
        head = {"cluster_id": now.record.get("cluster_id"), "stamp": stamp if is_current else self.stamp}
        after = self._bring(now, head, applied.lineage(source.fingerprint, last, held), held, agreed)
        remaining = {(one.key, one.action) for one in after.differences}
        done = Counter(one.action for one in now.differences if (one.key, one.action) not in remaining)
        words = f"{done[Action.ADD]} added, {done[Action.CHANGE]} changed, {done[Action.REMOVE]} removed"
        kept = [one.subject for one in after.differences if one.cause is Cause.LEFTOVER and one.key in agreed]
        return (
            f"{words}; kept, since they are streams, hold messages or are in use: {', '.join(kept)}" if kept else words
        )

    def prune(self) -> str:
        """The part `prune` of port `Commands`."""
        self._note(self._in_force())
        left = self._left(self._acts.replicas.queues())
        kept = self._acts.remove(left) if left else frozenset()
        self._compared_at = -math.inf
        words = [f"removed {', '.join(leftovers.in_words(one) for one in left if one not in kept) or 'nothing'}"]
        if kept:
            listed = ", ".join(map(leftovers.in_words, sorted(kept)))
            words.append(f"kept {listed}: only queues that answer, are empty and unused are removed, and no stream")
        return "; ".join(words)

    def _left(self, report: QueueReport) -> list[Thing]:
        return [] if self._things is None else leftovers.beyond(report.provisioned[1], self._things)

    def _in_force(self) -> Compared:
        """Against the applied definitions, unless this member's file is newer."""
        broker = read_live(self._acts)
        record = broker.parameter(PARAMETER)
        last = applied.read(record)

        def against(source: DefinitionsSource) -> Compared:
            return compared(broker, source, self._settings, self._complete, self.stamp)

        if last is None or not last.outranks(self._file, self.members()):
            return against(self._source)
        if applied.is_signed(record, signer(self._settings, PARAMETER)):
            return against(last.source)
        own = against(self._source)
        try:
            return _distrusted(against(last.source), own)
        except (AttributeError, KeyError, TypeError, ValueError):  # no release has written such definitions
            return own

    def _note(self, now: Compared) -> None:
        """Nothing is reported while the cluster has another configuration, which may still want what it has."""
        self._compared_at, last, converting = self._monotonic(), applied.read(now.record), now.broker.converting
        queues = (
            row for key, (section, row) in now.wanted.rows.items() if section == "queues" and key not in converting
        )
        self._lasting = frozenset(f"{row['vhost']} {row['name']}" for row in queues if is_lasting(row))
        stamp, covers = applied.stamp_in(now.record)
        if stamp != stamp_wanted(self.stamp, self.origin, stamp, covers):
            self._findings, self._things = QueueReport(), None
            return
        is_own = now.source is self._source
        is_old = not last or (is_own and last.files[0] != self._file) or last.still_held(self.members()) != last.held
        lost = [one for one in now.differences if one.cause is Cause.LOST and one.key not in self._stubborn]
        left = [one for one in now.differences if one.cause is Cause.LEFTOVER]
        differing = [
            one for one in now.differences if one.cause in (Cause.EDIT, Cause.DRIFT) or one.key in self._stubborn
        ]
        self._things = None if is_own and last and last.files[0] != self._file else now.wanted.things
        self._findings = QueueReport(
            other_leftovers=tuple(one.subject for one in left if not wanted_rows.thing(one.section, one.row)),
            drift=tuple(one.subject for one in differing),
            needs_provisioning=is_old or any(one.section != "queues" for one in lost),
        )

    def _bring(
        self,
        now: Compared,
        head: dict[str, Any],
        files: tuple[str, ...],
        held: tuple[str, ...],
        agreed: Collection[str] = (),
    ) -> Compared:
        """`agreed`: the keys of the drift to correct and of the leftovers to remove. Returns what still differs."""
        due = [one for one in now.differences if one.is_due or (one.is_importable and one.key in agreed)]
        self._import(now, due)
        self._add_default_account(now)
        self._clear_founding(now.broker)
        removals = (one for one in now.differences if one.action is Action.REMOVE)
        gone = [one for one in removals if one.key in agreed or one.cause is Cause.EDIT]
        self._remove(gone)
        after = self._await_queues(now, due) if due or agreed or gone else now
        after = self._follow_removals(now, after) if gone else after
        self._stubborn = frozenset(one.key for one in after.differences if one.action is Action.ADD and one.is_due)
        unmet = (one for one in after.differences if one.action in (Action.CONVERT, Action.CONFLICT))
        left = [one for one in after.differences if one.cause is Cause.LEFTOVER]
        pending = tuple(dict.fromkeys(one.key for one in unmet if one.cause is Cause.EDIT))
        source = now.source.sealed(self._settings.cookie)
        last = Applied(source, files, held, now.wanted.digests, pending, tuple(one.key for one in left))
        made = now.wanted.things.union(filter(None, (wanted_rows.thing(one.section, one.row) for one in left)))
        covers = [f"{self._accounts}-{file}" for file in files]
        fields = last.as_fields(signer(self._settings, PARAMETER) if now.is_trusted else None)
        record = {**head, "made": sorted(map(list, made)), "covers": covers, **fields}
        if record != after.record:
            self._acts.set_global_parameter(PARAMETER, record)
        self._compared_at = -math.inf
        return after

    def _follow_removals(self, before: Compared, after: Compared) -> Compared:
        """The copies of a policy go with it."""
        copies = [one for one in after.differences if is_copy(one.section, one.row) and one not in before.differences]
        self._import(after, [copy for copy in copies if copy.is_importable])
        self._remove([copy for copy in copies if copy.action is Action.REMOVE])
        return self._await_queues(after, ()) if copies else after

    def _import(self, now: Compared, due: Sequence[RowDifference]) -> None:
        content: dict[str, list[Any]] = {}
        for one in due:
            content.setdefault(one.section, []).append(with_hash(one.row) if one.section == "users" else one.row)
            if (one.section, one.action) == ("vhosts", Action.ADD) and now.wanted.is_quorum(one.row["name"]):
                for section, row in wanted_rows.policy_copies(now.wanted, one.row["name"], now.broker.version):
                    content.setdefault(section, []).append(row)
        try:
            if content:
                self._acts.import_definitions(json.dumps(content).encode())
        except CommandFailed as error:
            # Some rows may have got in. If the operator takes the edit back, they are neither drift nor forgotten.
            if last := applied.read(now.record):
                keys = {one.key for one in due if one.cause is Cause.EDIT}
                last = replace(
                    last, pending=tuple(sorted(keys.union(last.pending))), left=tuple(sorted(keys.union(last.left)))
                )
                signing = signer(self._settings, PARAMETER)
                fields = last.as_fields(signing if applied.is_signed(now.record, signing) else None)
                with suppress(CommandFailed):
                    self._acts.set_global_parameter(PARAMETER, now.record | fields)
            raise CommandFailed(_LOGIN.sub("://****@", str(error)), timed_out=error.timed_out) from None

    def _add_default_account(self, now: Compared) -> None:
        """Only in a new cluster. A missing record does not prove that: an adopted cluster has none either."""
        account = self._settings.default_account
        is_founding = any(row["name"] == FOUNDING_VHOST for row in now.broker.definitions["vhosts"])
        if account is None or now.record or not is_founding:
            return
        content: dict[str, list[Any]] = {}
        for section, row in default_rows(account, now.wanted):
            content.setdefault(section, []).append(row)
        if content:
            self._acts.import_definitions(json.dumps(content).encode())

    def _clear_founding(self, broker: Live) -> None:
        if any(row["name"] == "guest" for row in broker.definitions["users"]):
            self._acts.delete_user("guest")
        if any(row["name"] == FOUNDING_VHOST for row in broker.definitions["vhosts"]):
            self._acts.set_default_vhost(default_vhost(self._settings))
            self._acts.delete_vhost(FOUNDING_VHOST)

    def _remove(self, left: Sequence[RowDifference]) -> None:
        things = {one.key: wanted_rows.thing(one.section, one.row) for one in left}
        if others := sorted((one for one in left if not things[one.key]), key=lambda one: one.section != "bindings"):
            expression = live.removal([[one.section, one.row] for one in others])
            self._acts.eval_json(expression, deadline_seconds=leftovers.REMOVE_SECONDS)
        if guarded := list(filter(None, things.values())):
            self._acts.remove(guarded)

    def _await_queues(self, before: Compared, due: Sequence[RowDifference]) -> Compared:
        """Wait until every imported queue exists: the import may continue after its command."""
        after, awaited = before, {one.key for one in due if one.section == "queues" and is_lasting(one.row)}

        def absent() -> list[RowDifference]:
            nonlocal after
            broker = read_live(self._acts)
            after = replace(before, broker=broker, differences=compare(before.wanted, broker, before.history))
            return [one for one in after.differences if one.action is Action.ADD and one.key in awaited]

        if left := self._settling.until_gone(absent):
            words = f"missing queues: {len(left)}, {left[0].subject} first"
            raise CommandFailed(f"the import of definitions has not finished: {words}")
        return after


def _as_stored(account: Account, stored: str) -> Account:
    """Keeps a password that the cluster stores with the byte order mark or carriage return of its file.

    An account has one password, and applications that read the file as it is would be locked out by the shorter one.
    """
    longer = Secret(verbatim(account.password.value))
    is_stored = password_hash(longer, base64.b64decode(stored)[:4]) == stored
    return replace(account, password=longer) if is_stored else account
