"""Instances of the backup service on a real repository, with a stand-in for the brokers and a clock that is stepped."""

import os
from dataclasses import replace
from datetime import timedelta

from rmqcluster.backups.deciding.turn import InstanceTurn
from rmqcluster.backups.model.batches import Omission, SavedQueue
from rmqcluster.backups.model.contents import NEEDED_PARAMETER
from rmqcluster.backups.model.held import ROW, ROW_COUNT, HeldQueue, SavedPart
from rmqcluster.backups.reading import definitions
from rmqcluster.backups.service import maker
from rmqcluster.backups.service.loop import BackupService
from rmqcluster.backups.service.settings import BackupServiceSettings
from rmqcluster.backups.storing.points.repository import Repository
from rmqcluster.base.config.settings import Secret
from rmqcluster.cluster.core.queues.purges import LossKind, PlacedLoss
from rmqcluster.cluster.store import codec, fields
from rmqcluster.deploy.backups.keys import BackupKey
from rmqcluster.destinations.directory import DirectoryDestination
from rmqcluster.destinations.directory_storage import DirectoryStorage
from rmqcluster.errors import BrokerUnavailable
from tests.support.points import START

EVERY_SECONDS = 60


class World:
    """One cluster and one destination. `queues` has each quorum queue's number of messages, or None if it fails."""

    def __init__(self, directory, monkeypatch):
        self.now = 0.0
        self.settings = BackupServiceSettings("a", BackupKey.generate(), EVERY_SECONDS, DirectoryDestination(directory))
        self.repository = Repository(DirectoryStorage(directory), self.settings.key)
        self.parameters = {"rmqcluster": {"cluster_id": "shop"}}
        self.queues = {"orders": 3}
        self.exchanges = []
        self.losses = []
        self.text = ""
        self.request = ""
        self.is_reachable = True
        self.database = lambda: None
        self.during_cut = lambda: None
        self.exports = 0
        self.due = {}  # when each running instance steps next
        self._started = 0
        monkeypatch.setattr(maker, "cut", self._cut)
        monkeypatch.setattr(maker, "known_losses", lambda _: list(self.losses))
        monkeypatch.setattr(maker, "unix_time", lambda _: self._unix_seconds())
        monkeypatch.setattr(maker, "datetime", type("Clock", (), {"now": lambda _: self._moment()}))
        monkeypatch.setattr(definitions, "read_through", self._export)

    @property
    def record(self):
        return codec.unsigned(self.text, fields.points)

    @property
    def points(self):
        return self.repository.listing().points

    def start(self, host="a", new_copies=None, **changes):
        self._started += 1
        settings = replace(self.settings, host=host, **changes)
        access = Access(self)
        turn = InstanceTurn(host, f"i{self._started}", settings.every_seconds, lambda: self.now, self._unix_seconds)

        def new_maker():
            return maker.PointMaker(settings, access, lambda: self.database(), copies and copies.fit_aside)

        copies = new_copies and new_copies(settings, access)
        service = BackupService(settings, access, turn, new_maker, lambda: self.now, copies)
        self.due[service] = self.now
        return service

    def run(self, seconds):
        end = self.now + seconds
        while (service := min(self.due, key=self.due.get, default=None)) and self.due[service] < end:
            self.now = max(self.now, self.due[service])
            self.due[service] = self.now + service.step()
        self.now = end

    def purge(self, name):
        loss = (LossKind.PURGE, self._unix_seconds(), "/", name, self.queues[name], "ada", "rabbit@a")
        self.losses.append(PlacedLoss(f"loss-{len(self.losses)}", *loss))
        self.queues[name] = 0

    def definitions(self):
        return {
            "rabbitmq_version": "4.2.5",
            "users": [{"name": "admin"}],
            "vhosts": [{"name": "/"}],
            "exchanges": [{"vhost": "/", "name": name} for name in self.exchanges],
            "queues": [{"vhost": "/", "name": name} for name in self.queues],
            "global_parameters": [{"name": name, "value": value} for name, value in self.parameters.items()],
        }

    def _moment(self):
        return START + timedelta(seconds=self.now)

    def _unix_seconds(self):
        return self._moment().timestamp()

    def _export(self, *_):
        self.exports += 1
        return {"definitions": self.definitions(), "queues": [], "is_exact": True}

    def _cut(self, _brokers, previous, store, omit, progress):
        progress(sum(filter(None, self.queues.values())))
        self.during_cut()
        held = []
        for name, count in sorted(self.queues.items()):
            earlier = previous.get(("/", name))
            if omission := omit(("/", name)) or (Omission.FAILED if count is None else None):
                held.append(HeldQueue(SavedQueue("/", name, "quorum", omission=omission, left_out=count)))
            elif earlier and not earlier.saved.omission and earlier.saved.messages == count:
                held.append(earlier)
            else:
                blob = store(ROW_COUNT.pack(1) + ROW.pack(0, 0, count, count) + os.urandom(count))
                parts = (SavedPart(blob, 0, 0, count, count, ((0, 0),)),)
                held.append(HeldQueue(SavedQueue("/", name, "quorum", count, count), parts, heads=((0, 0),)))
        return held


class Access:
    """Stands in for `BrokerAccess`, and for its connection."""

    session = None
    node = "rabbit@a"

    def __init__(self, world):
        self._world = world

    def brokers(self):
        if not self._world.is_reachable:
            raise BrokerUnavailable("no broker answers")
        return self

    def evaluate(self, expression):
        return repr(self._world.definitions()) if expression == definitions.CHECKSUM else []

    def call(self, _survey):
        queues = [["/", name, "quorum", self.node, count, count] for name, count in self._world.queues.items()]
        return {"queues": queues, "disks": [], "positions": {}}

    def site_reading(self):
        return None

    site = site_reading

    def needed_stamps(self):
        return list(self._world.parameters.get(NEEDED_PARAMETER, {}).values())

    def disconnect(self):
        pass

    def point_request(self):
        self.brokers()
        return self._world.request

    def read_record(self):
        self.brokers()
        return self._world.text, self._world.record

    def swap(self, expected, record):
        self.brokers()
        if self._world.text == expected or f'"{record.instance}"' in self._world.text:
            self._world.text = codec.sign("key", record, None, Secret("cookie"))
        return self._world.record
