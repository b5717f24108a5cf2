"""Takes cuts of a real cluster, one upon the other, and takes their records apart."""

import json
import struct
from collections import defaultdict

from rmqcluster.access.session import Session
from rmqcluster.backups.model.blob import Blob
from rmqcluster.backups.model.held import HeldQueue, batches
from rmqcluster.backups.reading import cut as cutting
from rmqcluster.backups.reading.connection import Brokers


class Cuts:
    """Keeps just the blobs that the last cut needs. `stored` is the number of bytes that this cut has stored."""

    def __init__(self, vhost):
        self.brokers = Brokers(Session())
        self.held = {}
        self.stored = self.messages_read = self.rounds = 0
        self._vhost = vhost
        self._blobs = {}
        self._count = 0
        self._actions = defaultdict(list)
        ask_all = self.brokers.ask_all

        def act_and_ask(requests, *more):
            step = next((request["step"] for request in requests.values()), None)
            self.rounds += step == "read"
            while self._actions[step]:
                self._actions[step].pop()()
            return ask_all(requests, *more)

        self.brokers.ask_all = act_and_ask

    def close(self):
        self.brokers.close()

    def before(self, step, action):
        """Runs `action` once, before the brokers are asked to take this step."""
        self._actions[step].append(action)

    def take(self):
        self.stored = self.messages_read = self.rounds = 0
        queues = cutting.cut(self.brokers, self.held, self._store, progress=self._progress)
        queues = [HeldQueue.from_json(json.loads(json.dumps(queue.as_json()))) for queue in queues]
        self.held = {queue.key: queue for queue in queues}
        self._blobs = {blob: self._blobs[blob] for queue in queues for blob in queue.blobs}
        return self

    def _progress(self, messages):
        self.messages_read = messages

    def _store(self, data):
        self._count += 1
        self.stored += len(data)
        blob = Blob(self._count, len(data))
        self._blobs[blob] = data
        return blob

    def __getitem__(self, name):
        return self.held[self._vhost, name]

    def __contains__(self, name):
        return (self._vhost, name) in self.held

    def gaps(self):
        return {name: queue.saved.problem for (_, name), queue in self.held.items() if queue.saved.problem}

    def records(self, queue):
        """Returns the form and data of each record."""
        return [record for batch in self.batches([queue]) for record in split(batch.records)]

    def batches(self, queues):
        return batches(queues, self._blobs.__getitem__)

    def numbers(self, name):
        """Returns the numbers that the bodies of a quorum queue's messages begin with."""
        numbers = [number_in(data) for _, data in self.records(self[name])]
        assert len(numbers) == self[name].saved.messages
        return numbers

    def entries(self, name):
        """Returns the offset, time and data of each of a stream's entries."""
        entries = []
        for form, data in self.records(self[name]):
            if form == 5:
                offset, time = struct.unpack(">Qq", data)
            else:
                entries.append((offset, time, data))
                offset += 1
        assert len(entries) == self[name].saved.messages
        return entries


def split(records):
    position = 0
    while position < len(records):
        form, size = struct.unpack_from(">BI", records, position)
        position += 5 + size
        yield form, records[position - size : position]


def number_in(record):
    """Returns the number at the start of the body of a record in AMQP 0-9-1."""
    position = 1 + record[0]
    position += 1 + record[position]
    position += 4 + int.from_bytes(record[position : position + 4])
    return int(record[position : position + 9])


def change_a_byte(directory, text):
    """Damages the place of `text` in the segments below a directory, and returns the number of those."""
    count = 0
    for file in directory.rglob("*.segment"):
        if (position := file.read_bytes().find(text)) >= 0:
            with file.open("r+b") as opened:
                opened.seek(position)
                opened.write(b"#")
            count += 1
    return count
