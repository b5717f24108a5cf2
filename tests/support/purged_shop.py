"""A cluster in memory whose queues have messages, and lose them. Its clock moves only when a test says so."""

from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

from rmqcluster.backups import taking
from rmqcluster.backups.model.batches import Batch, Omission, SavedQueue
from rmqcluster.backups.model.losses import LossRecord
from rmqcluster.backups.model.message_choice import BacklogSurvey, LiveQueue
from rmqcluster.backups.reading import brokers
from rmqcluster.backups.reading.site import BackupSite
from rmqcluster.backups.restoring import message_restoring, sources
from rmqcluster.cluster.core.queues.purges import LossKind, PlacedLoss
from tests.support.backup_rig import queue

DAY = timedelta(days=1)


def numbered(prefix, count):
    return [f"{prefix} {number}".encode() for number in range(count)]


class Shop:
    """Each message is a batch. The brokers remember a loss for a day, unless `has_detector` is False."""

    def __init__(self, broker, monkeypatch):
        self.broker = broker
        self.now = datetime(2026, 3, 2, 9, 30, tzinfo=UTC)
        self.messages = {"orders": numbered("order", 50), "mails": numbered("mail", 2)}
        self.losses = []
        self.has_detector = True
        self.error = None  # raised after the first message is saved
        broker.declare(queues=[queue("orders"), queue("mails")])
        for module in (taking, sources):
            monkeypatch.setattr(module, "datetime", SimpleNamespace(now=lambda _: self.now))
        monkeypatch.setattr(taking, "MessageSource", lambda *_: self)
        monkeypatch.setattr(BackupSite, "survey", lambda *_: self._survey())
        monkeypatch.setattr(message_restoring, "carry_out", self._restore)
        monkeypatch.setattr(message_restoring, "forget_positions", lambda *_: None)
        monkeypatch.setitem(brokers.REQUESTS, "losses", lambda *_: self._loss_record().as_json())

    def wait(self, **length):
        self.now += timedelta(**length)

    def purge(self, name, kind=LossKind.PURGE, **place):
        lost = len(self.messages.pop(name, ()))
        number = str(len(self.losses))
        facts = (kind, self.now.timestamp(), "/fog", name, lost, "ada", "rabbit@a")
        self.losses.append(PlacedLoss(number, *facts, **place))

    def delete(self, name):
        self.purge(name, LossKind.DELETION)
        rows = self.broker.definitions
        rows["queues"] = [row for row in rows["queues"] if row["name"] != name]
        rows["bindings"] = [row for row in rows.get("bindings", ()) if row["destination"] != name]

    def publish(self, name, count):
        self.messages.setdefault(name, []).extend(numbered("new", count))

    def save(self, sink):
        index = []
        for number, (key, live) in enumerate(sorted(self._survey().queues.items())):
            if live.type == "classic":
                index.append(SavedQueue(*key, live.type, omission=Omission.TYPE, left_out=live.messages))
                continue
            for record in self.messages.get(key[1], ()):
                sink(Batch(number, 1, record).head() + record)
                if self.error:
                    raise self.error
            index.append(SavedQueue(*key, live.type, live.messages, live.size_bytes))
        return index

    def _survey(self):
        queues = {}
        for row in self.broker.definitions.get("queues", ()):
            records = self.messages.get(row["name"], ())
            kind = row["arguments"].get("x-queue-type", "quorum")
            queues[row["vhost"], row["name"]] = LiveQueue(kind, "rabbit@a", len(records), sum(map(len, records)))
        return BacklogSurvey(queues, [], {})

    def _restore(self, _site, backup, plan, *_):
        names = {target.number: target.name for target in plan.targets}
        for batch in backup.batches():
            if batch.queue in names:
                self.messages.setdefault(names[batch.queue], []).append(bytes(batch.records))
        return message_restoring.WrittenMessages(plan.messages)

    def _loss_record(self):
        since = (self.now - DAY).timestamp()
        remembered = tuple(loss for loss in self.losses if loss.at >= since)
        return LossRecord(remembered, since) if self.has_detector else LossRecord()
