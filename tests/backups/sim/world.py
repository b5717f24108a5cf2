"""Runs instances of the service and the operator's commands against clusters and places, in virtual time."""

import inspect
import io
import math
import random
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext, redirect_stderr, redirect_stdout
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import lru_cache, partial
from itertools import takewhile
from pathlib import Path
from types import SimpleNamespace

import pytest

from rmqcluster.backups import point_now
from rmqcluster.backups.deciding import expiry
from rmqcluster.backups.deciding.turn import InstanceTurn
from rmqcluster.backups.model import held
from rmqcluster.backups.model.message_choice import QueueChoice
from rmqcluster.backups.reading import brokers, cut, definitions, leader_reports
from rmqcluster.backups.replay.requests import ReplayLogRequest
from rmqcluster.backups.restoring import batch_source, message_requests, sources
from rmqcluster.backups.service import copies, loop, maker, peers
from rmqcluster.backups.service.loop import BackupService
from rmqcluster.backups.service.settings import BackupServiceSettings
from rmqcluster.backups.storing.points import checking, draft, manifests, object_reader, objects, packs, point
from rmqcluster.base import parallel
from rmqcluster.base.retry import Retry
from rmqcluster.cli.maintain import backup, backup_site, restore, restore_progress, wanted_backup
from rmqcluster.cluster.core.points import POINTS_PARAMETER, REQUEST_PARAMETER
from rmqcluster.cluster.core.risks import BackupFacts
from rmqcluster.cluster.status import backups as status
from rmqcluster.destinations.directory import DirectoryDestination
from rmqcluster.errors import RmqclusterError
from rmqcluster.operate import purge_point
from tests.backups.sim.cluster import NODE, Cluster
from tests.backups.sim.ledger import Cut, Ledger, Violation, require
from tests.backups.sim.network import Network
from tests.backups.sim.place import Place
from tests.backups.sim.process import KEY, Access, Killed, Process, parsed_record

START = datetime(2026, 3, 2, 9, 57, tzinfo=UTC).timestamp()
EVERY_SECONDS = 60
BATCH_MESSAGES = 10
KEPT_POINTS = 3  # The tiers are short, so that points expire within a seed.
SHARE = "/mnt/points"
_SMALL = (
    (expiry, "ALL_SECONDS", KEPT_POINTS * EVERY_SECONDS),
    (expiry, "HOURLY_SECONDS", 15 * EVERY_SECONDS),
    (draft, "PACK_BYTES", 5000),
    (point, "READ_AHEAD_BYTES", 4000),
    (packs, "SETTLED_POINTS", 2),
    (packs, "WASTE_BYTES_MIN", 500),
    (leader_reports, "MERGED_BYTES_MAX", 4000),
    (leader_reports, "MERGED_PARTS_MIN", 3),
    (held, "BATCH_MESSAGES", BATCH_MESSAGES),
    (batch_source, "_JOINED_MESSAGES", BATCH_MESSAGES),
    (point_now, "POLL_SECONDS", 3),
    (cut, "RETRY_SECONDS", 0),
    (cut, "PAUSE_SECONDS", 0),
)
# Every command reads the same objects again. These functions are pure, so each runs only once for the same bytes.
_REMEMBERED = ((objects, "unsealed"), (object_reader, "unsealed"), (objects, "is_ours"), (objects, "number_of"))
_RESTORE = inspect.getclosurevars(inspect.unwrap(restore.restore.callback)).nonlocals["function"]


@dataclass
class Outcome:
    code: int | None  # None if the command was killed
    said: str
    written: list[tuple[str, bytes]]
    cluster: str
    marked: list[float]  # the stamp that a restore has last marked as needed by then, if any


class World:
    """The cluster "shop" and its destination: a share, or with `limit_bytes` a local volume on each host."""

    def __init__(self, seed: int = 0, limit_bytes: int | None = None) -> None:
        self.rng = random.Random(seed)
        self.now = 0.0
        self.limit_bytes = limit_bytes
        self.ledger = Ledger()
        self.skews: dict[str, float] = {}  # by host
        self.places = {name: Place(name, limit_bytes) for name in ("ab" if limit_bytes else (SHARE,))}
        self.network = Network(self)
        self.after_step: Callable[[bool], None] = lambda _: None  # It is told whether no process is in a call.
        self.shop = self.new_cluster("shop")
        self.writers = ["shop"]  # the last cluster that has written a point, and those that were told to take over
        self.instances: list[Process] = []
        self._started = 0
        self._running: list[Process] = []  # The last one has interrupted the others.
        self._inspected: dict[str, tuple] = {}

    def true_seconds(self) -> float:
        return START + self.now

    def new_cluster(self, name: str) -> Cluster:
        return Cluster(name, self.ledger, self.rng, self.true_seconds)

    def join(self, **limits_bytes: int) -> None:
        """Give these hosts a volume each, and let their instances know of each other."""
        self.places = {host: Place(host, limit_bytes) for host, limit_bytes in limits_bytes.items()}
        self.network.hosts = tuple(self.places)

    def stop(self, host: str) -> None:
        for instance in self.instances:
            if instance.host == host:
                instance.kill()

    def wipe(self, host: str) -> None:
        """Stop a host, and destroy its volume."""
        self.stop(host)
        place = self.places[host]
        place.share.clear()
        place.wiped = self.ledger.next()

    @contextmanager
    def patched(self) -> Iterator["World"]:
        def current() -> Process:
            return self._running[-1]

        def begin_cut(_zone: object) -> datetime:
            at = datetime.fromtimestamp(current().clock(), UTC)
            current().brokers.cut = Cut(current().cluster.name, at.timestamp(), self.ledger.next())
            return at

        def clock(read: Callable[[], float]) -> SimpleNamespace:
            return SimpleNamespace(now=lambda _: datetime.fromtimestamp(read(), UTC))

        names = random.Random(0)
        with pytest.MonkeyPatch.context() as patch:
            for module, name, value in _SMALL:
                patch.setattr(module, name, value)
            for module, name in _REMEMBERED:
                patch.setattr(module, name, lru_cache(maxsize=None)(getattr(module, name)))
            patch.setattr(manifests, "decode", partial(_decoded, manifests.decode, {}))
            patch.setattr(parallel, "begin", _AtOnce)
            patch.setattr(BackupService, "_renewing", lambda _: nullcontext())
            patch.setattr(objects, "secrets", SimpleNamespace(token_hex=lambda size: names.randbytes(size).hex()))
            patch.setattr(point_now, "secrets", objects.secrets)
            patch.setattr(point_now, "Retry", partial(Retry, sleep=self.run, monotonic=lambda: self.now))
            patch.setattr(checking, "random", SimpleNamespace(shuffle=names.shuffle))
            patch.setattr(maker, "datetime", SimpleNamespace(now=begin_cut))
            patch.setattr(brokers, "datetime", clock(lambda: current().cluster.clock()))
            patch.setattr(definitions, "read_through", lambda *_: current().brokers.reached("export").export())
            patch.setattr(restore_progress, "end_for", lambda _: None)
            for module in (sources, wanted_backup):
                patch.setattr(module, "datetime", clock(self.true_seconds))
            for module in (maker, backup_site):
                patch.setattr(module, "open_storage", lambda to, *_: current().connection(self.places[str(to)]))
            patch.setattr(copies, "DirectoryStorage", lambda path, _: current().connection(self.places[str(path)]))
            for module in (copies, loop):
                patch.setattr(module, "log", SimpleNamespace(info=lambda *_: None, exception=_report_fault))
            patch.setattr(peers, "_resolved", lambda name: {name})
            patch.setattr(
                peers, "PipedStorage", SimpleNamespace(connected=lambda *at: self.network.link(current(), *at))
            )
            yield self

    def start(self, host: str = "a", cluster: Cluster | None = None) -> Process:
        """Start an instance of the service."""
        self._started += 1
        process = Process(self, cluster or self.shop, host, due=self.now)
        destination = DirectoryDestination(Path(host if self.limit_bytes else SHARE))
        limit_bytes = self.limit_bytes and self.places[host].limit_bytes
        settings = BackupServiceSettings(host, KEY, EVERY_SECONDS, destination, limit_bytes)
        turn = InstanceTurn(host, f"i{self._started}", EVERY_SECONDS, lambda: self.now, process.clock)
        way = Access(process)
        copying = None
        if self.network.hosts:
            others = self.network.peers(process)
            with self._as(process):
                copying = copies.VolumeCopies(settings, others, way.needed_stamps, lambda: self.now)
        new_maker = partial(
            maker.PointMaker, settings, way, lambda: None, copying and copying.fit_aside, lambda: self.now
        )
        process.service = BackupService(settings, way, turn, new_maker, lambda: self.now, copying)
        self.instances.append(process)
        return process

    def run(self, seconds: float) -> None:
        end = self.now + seconds
        self._inspect(self.shop)  # The lease holder goes on looking while an instance is frozen.
        while True:
            self.instances = [each for each in self.instances if not each.is_dead]
            due = min((each for each in self.instances if not each.is_busy), key=lambda each: each.due, default=None)
            if due is None or due.due >= end:
                break
            self.now = max(self.now, due.due)
            with self._as(due):
                pause = due.service.step()
                due.due = self.now + max(pause, 0.001)
            self._inspect(due.cluster)
            self.after_step(not self._running)
        self.now = max(self.now, end)

    def note_write(self, process: Process, place: Place, name: str) -> None:
        cluster = process.cluster.name
        if place.limit_bytes and f"{objects.PACKS}/" in name:
            used = place.size(objects.PACKS)
            require(used <= place.limit_bytes, "RP7", f"{place.name} has {used} bytes of packs")
        if f"{objects.POINTS}/" not in name or not place.is_mounted:
            return
        data, attempt = place.share[name], process.brokers.cut
        if known := self.ledger.by_manifest.get(data):
            place.note(known, name)
        elif b'"abandoned":' in objects.unsealed(KEY, data)[:90]:
            place.forget(name)
        elif attempt and not attempt.arrived:
            attempt.place, attempt.number, attempt.seconds = place, objects.number_of(name), self.now
            attempt.arrived, attempt.beside = self.ledger.next(), dict(place.share)
            attempt.parent = place.last_before(attempt.number)
            self.ledger.by_manifest[data] = attempt
            place.note(attempt, name)
            if any(other > name for other in place.share if other.startswith(objects.POINTS)):
                self.ledger.late.append(attempt)
                return
            if cluster not in self.writers and self._has_lost_its_successors(place, cluster):
                self.writers[0] = cluster
            require(cluster in self.writers, "RP11", f"{cluster} has written {name} without a takeover")
            if cluster != self.writers[0]:
                self.writers = self.writers[1:]
                self.writers.sort(key=lambda writer: writer != cluster)
            self.ledger.points.append(attempt)

    def _has_lost_its_successors(self, place: Place, cluster: str) -> bool:
        """Only its successor's points tell a cluster that it was replaced, so nothing does once all are destroyed."""
        later = list(takewhile(lambda point: point.cluster != cluster, reversed(self.ledger.points)))
        is_former = len(later) < len(self.ledger.points)
        return is_former and all(objects.point_name(point.number) in place.harmed for point in later)

    def command(self, cluster: Cluster | None = None) -> Process:
        """Return the process for one call of `restore` or `list_points`, so that it can be given interruptions."""
        return Process(self, cluster or self.shop, "operator")

    def restore(self, process: Process | None = None, **options: object) -> Outcome:
        defaults = dict.fromkeys(("file", "at", "only")) | dict.fromkeys(("plan", "skip_refused", "as_json"), False)
        return self._call(process, lambda deployment: _RESTORE(deployment, yes=True, **defaults | options))

    def list_points(self) -> Outcome:
        def call(deployment):
            return backup._list_points(deployment, deployment.backup_keys(), None, QueueChoice(), as_json=True)

        return self._call(None, call)

    def protect(self, queue: str) -> dict:
        """Do what `purge` does before it removes a queue's messages. The instances run while it waits."""

        def rows(_path: str) -> list[dict]:
            cluster = process.brokers.reached("read parameters")
            values = {POINTS_PARAMETER: cluster.points_record, REQUEST_PARAMETER: cluster.point_request}
            return [{"name": name, "value": value} for name, value in values.items()]

        def send(_method: str, _path: str, document: dict) -> None:
            process.brokers.reached("request").point_request = document["value"]
            for instance in self.instances:
                if instance.cluster is self.shop and instance.service._turn.record:  # A standby does not watch.
                    instance.due = min(instance.due, self.now)

        process = self.command()
        entries = [{"vhost": "/", "name": queue, "type": "quorum", "outcome": "planned"}]
        return purge_point.protect(SimpleNamespace(rows=rows, send=send), entries, lambda _: None, only_plan=False)

    def status(self, cluster: Cluster | None = None):
        """Return what the status says about points, and its risks by their kind."""
        facts = self._inspect(cluster or self.shop)
        holder = SimpleNamespace(node=NODE, backups=facts, inspected_seconds=0)
        members = {host: SimpleNamespace(host=host, replay_log=None) for host in self.network.hosts}
        store = SimpleNamespace(written={NODE: self.true_seconds()}, announcements=members)
        picture = SimpleNamespace(closed_phase="", coordinator=holder, sources=SimpleNamespace(store=store))
        return status.described(picture), {kind: risk for kind, risk in status.risks(picture) if risk}

    def _inspect(self, cluster: Cluster):
        earlier, then = self._inspected.get(cluster.name, (None, 0))
        facts = BackupFacts(points=parsed_record(cluster.points_record)).following(earlier, self.now - then)
        self._inspected[cluster.name] = facts, self.now
        return facts

    def _call(self, process: Process | None, command: Callable[[object], int]) -> Outcome:
        process = process or self.command()
        output, code, before = io.StringIO(), None, len(process.cluster.written)
        with redirect_stdout(output), redirect_stderr(output), self._as(process):
            try:
                code = command(self.deployment(process))
            except RmqclusterError as error:
                code = int(error.exit_code)
                output.write(str(error))
        cluster = process.cluster
        return Outcome(code, output.getvalue(), cluster.written[before:], cluster.name, cluster.marked[-1:])

    @contextmanager
    def _as(self, process: Process) -> Iterator[None]:
        self._running.append(process)
        process.is_busy = True
        try:
            yield
        except Killed:
            assert process.is_dead
        finally:
            process.is_busy = False
            self._running.pop()

    def deployment(self, process: Process) -> SimpleNamespace:
        def ask(request, operator=None):
            if isinstance(request, message_requests.BackupMessagesRequest):
                return message_requests._VERBS[request.verb](process.brokers, request.argument, operator)
            if isinstance(request, ReplayLogRequest):  # Points alone have to do.
                return {"losses": None}
            cluster = process.brokers.reached(request.verb)
            answers = {
                "read": cluster.export,
                "declare": lambda: cluster.import_rows(request.argument),
                "plugins": lambda: ["rabbitmq_shovel"],
                "losses": lambda: brokers.REQUESTS["losses"](cluster, None),
                "site": lambda: cluster.site,
                "swap_site": lambda: cluster.swap_site(request.argument),
                "admit": lambda: setattr(cluster, "asking_until", -math.inf),
                "remove": lambda: cluster.remove(**request.argument),
                "empty": lambda: cluster.empty(request.argument),
            }
            return {"answer": answers[request.verb]()}

        def rehearse(_request, operator):
            process.step("rehearse")
            while operator.read():
                pass
            return {"refused": [], "queues": []}

        return SimpleNamespace(
            target=SimpleNamespace(ask=ask, ask_apart=rehearse),
            task_database=lambda: "there is none",
            backup_keys=lambda: SimpleNamespace(points=KEY),
            backup_destination=lambda: None if self.limit_bytes else SHARE,
            point_storages=lambda: [process.connection(place) for place in self.places.values() if self.limit_bytes],
        )


def utc(seconds: float) -> str:
    """Return a Unix time as `--at` takes it."""
    return datetime.fromtimestamp(seconds, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


def _report_fault(_text: str) -> None:
    raise Violation("RP1", f"the service has a fault: {sys.exception()!r}")


def _decoded(decode: Callable, known: dict, content: bytes, name: str, place: object) -> object:
    """The place is only for errors, which are not remembered."""
    if (content, name) not in known:
        known[content, name] = decode(content, name, place)
    return known[content, name]


class _AtOnce:
    """A future whose work is done when it is made."""

    def __init__(self, work: Callable, item: object) -> None:
        self._error = None
        try:
            self._value = work(item)
        except Exception as error:
            self._error = error

    def result(self) -> object:
        if self._error is not None:
            raise self._error
        return self._value
