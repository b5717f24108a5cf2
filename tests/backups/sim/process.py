"""A process in virtual time, which can be interrupted or killed before each call, and its way to the brokers."""

import hashlib
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import lru_cache, partial
from typing import TYPE_CHECKING

from rmqcluster.backups.service import access
from rmqcluster.backups.service.loop import BackupService
from rmqcluster.base.config.settings import Secret
from rmqcluster.broker.node.site_gate import state_from
from rmqcluster.cli.maintain.backup_site import site_of
from rmqcluster.cluster.core.points import PointsRecord
from rmqcluster.cluster.core.sites import SiteReading
from rmqcluster.cluster.store import codec, fields
from rmqcluster.deploy.backups.keys import Undecryptable
from tests.backups.sim.cluster import Brokers, Cluster
from tests.backups.sim.place import Connection, Place

if TYPE_CHECKING:
    from tests.backups.sim.world import World


class Killed(BaseException):
    """Ends a process. It is raised again by each later call, so no `finally` can do what a dead process could not."""


class Key:
    """Authenticates as age does, at a hundredth of the cost."""

    fingerprint = "simulated"

    def encrypt(self, data: bytes) -> bytes:
        return hashlib.blake2b(data, digest_size=16).digest() + data

    def decrypt(self, data: bytes) -> bytes:
        if self.encrypt(data[16:]) != data:
            raise Undecryptable("it is damaged")
        return data[16:]


KEY = Key()


@dataclass(eq=False)
class Process:
    """An instance of the service, or a command."""

    world: "World"
    cluster: Cluster
    host: str
    is_dead: bool = False
    is_busy: bool = False  # It is in the middle of a call, which something else has interrupted.
    due: float = 0
    service: BackupService | None = None
    # Each is called with the name of each step, until it returns True.
    interruptions: list[Callable[[str], object]] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.brokers = Brokers(self.cluster, self.world.ledger, self.step)

    def step(self, what: str) -> None:
        self.world.now += 0.003
        for interruption in () if self.is_dead else tuple(self.interruptions):
            if interruption(what) and interruption in self.interruptions:  # It may have cleared them.
                self.interruptions.remove(interruption)
        if self.is_dead:
            raise Killed

    def at_step(self, beginning: str, action: Callable[[], object], skipped: int = 0) -> None:
        """Do something once, before a step whose name has this beginning."""

        def interruption(what: str) -> bool:
            nonlocal skipped
            skipped -= what.startswith(beginning)
            if skipped < 0:
                action()
            return skipped < 0

        self.interruptions.append(interruption)

    def kill(self) -> None:
        self.is_dead = True

    def clock(self) -> float:
        return self.world.true_seconds() + self.world.skews.get(self.host, 0)

    def connection(self, place: Place) -> Connection:
        return Connection(place, self.step, partial(self.world.note_write, self))


@lru_cache(maxsize=8)
def parsed_record(text: str) -> PointsRecord | None:
    return codec.unsigned(text, fields.points)


class Access(access.BrokerAccess):
    def __init__(self, process: Process) -> None:
        self.session = None
        self._process = process

    def brokers(self) -> Brokers:
        self._process.brokers.connect()
        return self._process.brokers

    def disconnect(self) -> None:
        self._process.brokers.forget_cut()

    def read_record(self):
        text = self._process.brokers.reached("read the record").points_record
        return text, parsed_record(text)

    def point_request(self):
        return self._process.brokers.reached("read the request").point_request

    def site_reading(self):
        if self._process.cluster.site is None:
            return None
        cluster = self._process.brokers.reached("read the site")
        return SiteReading(state_from(cluster.site), cluster.is_asking, cluster.role != "serving")

    def site(self):
        return site_of(self._process.world.deployment(self._process))

    def swap(self, expected, record):
        cluster = self._process.brokers.reached("swap")
        if cluster.points_record == expected or f'"{record.instance}"' in cluster.points_record:
            cluster.points_record = codec.sign("key", record, None, Secret("cookie"))
        return parsed_record(cluster.points_record)

    def _global_parameters(self):
        return self._process.brokers.reached("read parameters").parameter_rows()
