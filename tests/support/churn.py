"""Applications whose connections, queues, streams and virtual hosts come and go."""

import base64
import http.client
import itertools
import json
import random
import threading
from collections import Counter
from collections.abc import Callable
from typing import Any, Self

from rmqcluster.deploy.demo.state import HOST
from tests.support.clusters.cluster import Cluster
from tests.support.common import PATIENCE_SECONDS

QUORUM = {"x-queue-type": "quorum"}
STREAM = {"x-queue-type": "stream"}
PAUSE_SECONDS = 0.6  # the average between two rounds of one application


class Churn:
    """Runs them while it is entered. `rounds` counts what each has completed, and `errors` has what failed."""

    def __init__(self, cluster: Cluster) -> None:
        self.numbers = cluster.numbers  # the members that they use
        self.rounds: Counter[str] = Counter()
        self.errors: list[str] = []
        self._cluster = cluster
        self._serial = itertools.count()
        self._stopping = threading.Event()
        applications = (self.deleted, self.expiring, self.same_name, self.streams, self.temporary, self.vhosts)
        self._threads = [threading.Thread(target=self._repeat, args=(work,), daemon=True) for work in applications]

    def __enter__(self) -> Self:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopping.set()
        for thread in self._threads:
            thread.join(PATIENCE_SECONDS)

    def deleted(self, channel: Any) -> None:
        name = self._use(channel, f"job-{next(self._serial)}", QUORUM)
        channel.queue_delete(name)

    def expiring(self, channel: Any) -> None:
        self._use(channel, f"reply-{next(self._serial)}", QUORUM | {"x-expires": 2000})

    def same_name(self, channel: Any) -> None:
        channel.queue_delete("again")
        self._use(channel, "again", QUORUM)

    def streams(self, channel: Any) -> None:
        name = f"log-{next(self._serial) % 2}"
        channel.queue_delete(name)
        self._use(channel, name, STREAM)

    def temporary(self, channel: Any) -> None:
        exclusive = channel.queue_declare("", exclusive=True).method.queue
        channel.queue_bind(exclusive, "amq.fanout")
        subscription = channel.queue_declare(f"feed-{next(self._serial)}", durable=True, auto_delete=True).method.queue
        channel.basic_consume(subscription, lambda *_: None)

    def vhosts(self, channel: Any) -> None:
        vhost = f"tenant-{next(self._serial) % 2}"
        self._request("PUT", f"/api/vhosts/{vhost}")
        self._request("PUT", f"/api/queues/{vhost}/work", json.dumps({"durable": True, "arguments": QUORUM}))
        self._request("DELETE", f"/api/vhosts/{vhost}")

    def _use(self, channel: Any, name: str, arguments: dict[str, Any]) -> str:
        channel.queue_declare(name, durable=True, arguments=arguments)
        channel.basic_publish("", name, b"work")
        return name

    def _request(self, method: str, path: str, body: str = "{}") -> None:
        token = base64.b64encode(f"admin:{self._cluster.secret('admin')}".encode()).decode()
        port = self._cluster.demo.node(self.numbers[0]).management_port
        connection = http.client.HTTPConnection(HOST, port, timeout=PATIENCE_SECONDS)
        try:
            connection.request(method, path, body, {"Authorization": f"Basic {token}"})
            response = connection.getresponse()
            assert response.status < 300, f"{method} {path}: {response.read()!r}"
        finally:
            connection.close()

    def _repeat(self, work: Callable[[Any], None]) -> None:
        chance = random.Random(work.__name__)
        while not self._stopping.wait(chance.uniform(0, 2 * PAUSE_SECONDS)):
            try:
                with self._cluster.channel(chance.choice(self.numbers)) as channel:
                    work(channel)
            except Exception as error:  # RabbitMQ refuses some of this, and an application tries again
                self.errors.append(f"{work.__name__}: {error!r}")
            else:
                self.rounds[work.__name__] += 1
