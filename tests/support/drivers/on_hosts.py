"""The driver of plain hosts: three members and Redis, each in a network namespace, operated by their settings."""

import http.client
import os
from collections.abc import Hashable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import pytest
import redis

from rmqcluster.client import Server, Servers
from rmqcluster.deploy.demo import layout, node, setups
from tests.support import lived_in
from tests.support.clusters.netcluster import NetCluster, machine
from tests.support.clusters.network import why_impossible
from tests.support.common import broker_of
from tests.support.drivers.driver import ANSWER_SECONDS, REDIS, Finished, Links, Processes


class HostsDriver(Processes, Links):
    def __init__(self, cluster: NetCluster) -> None:
        self._cluster = cluster
        self._numbers = {cluster.name(number): number for number in cluster.numbers}

    @property
    def settings(self) -> Mapping[str, str]:
        return self._cluster.demo.settings

    def nodes(self) -> list[str]:
        return list(self._numbers)

    def run(self, *words: str) -> Finished:
        return self._cluster.cli(1, *words)

    def servers(self) -> Servers:
        return self._cluster.servers()

    def supervisor(self, node: str) -> Server:
        number = self._numbers[node]
        return Server(self._cluster.address(number), supervisor_port=self._cluster.demo.node(number).http_port)

    def status(self, node: str) -> Mapping[str, Any] | None:
        return self._cluster.status(self._numbers[node])

    def management(self, node: str, seconds: float = ANSWER_SECONDS) -> http.client.HTTPConnection:
        number = self._numbers[node]
        port = self._cluster.demo.node(number).management_port
        return http.client.HTTPConnection(self._cluster.address(number), port, timeout=seconds)

    def redis(self) -> "redis.Redis":
        return self._cluster.redis()

    def broker_process(self, node: str) -> Hashable | None:
        return broker_of(self._cluster.demo, self._numbers[node])

    def kill(self, *nodes: str) -> None:
        for name in nodes:
            self.freeze(name)  # so that none sees another die
        self._cluster.kill(*self._numbers_of(nodes))

    def stop(self, *nodes: str) -> list[int]:
        self._cluster.terminate(*self._numbers_of(nodes))
        return [self._cluster.exit_code(number, node.STOP_SECONDS) for number in self._numbers_of(nodes)]

    def start(self, *nodes: str) -> None:
        self._cluster.start(*self._numbers_of(nodes))

    def wipe(self, node: str) -> None:
        self._cluster.wipe_disk(self._numbers[node])

    def freeze(self, node: str) -> None:
        self._cluster.pause(self._numbers[node])

    def thaw(self, node: str) -> None:
        self._cluster.resume(self._numbers[node])

    def kill_redis(self) -> None:
        self._cluster.redis_kill()

    def start_redis(self) -> None:
        self._cluster.redis_start()

    def freeze_redis(self) -> None:
        self._cluster.redis_pause()

    def thaw_redis(self) -> None:
        self._cluster.redis_resume()

    def data_directory(self, node: str) -> Path:
        return self._cluster.mnesia(self._numbers[node])

    def marker(self, node: str) -> Mapping[str, Any]:
        return self._cluster.marker(self._numbers[node]) or {}

    def signal_broker(self, node: str, number: int) -> None:
        os.kill(self._cluster.broker_pid(self._numbers[node]), number)

    def signal_supervisor(self, node: str, number: int) -> None:
        os.kill(self._cluster.supervisor_pid(self._numbers[node]), number)

    def rabbitmqctl(self, node: str, *words: str) -> str:
        return self._cluster.ctl(self._numbers[node], "--longnames", *words)

    def lose_hosts(self, *nodes: str) -> None:
        for name in nodes:
            self._cluster.network.cable(self._machine(name), "down")
        self.kill(*nodes)

    def drop(self, sender: str, receivers: Sequence[str]) -> None:
        self._cluster.network.drop(self._machine(sender), map(self._machine, receivers))

    def reconnect(self) -> None:
        self._cluster.network.heal()

    def heal(self) -> None:
        self._cluster.end_faults()

    def close(self) -> None:
        self._cluster.close()

    def _numbers_of(self, nodes: Sequence[str]) -> list[int]:
        return [self._numbers[name] for name in nodes]

    def _machine(self, name: str) -> str:
        return name if name == REDIS else machine(self._numbers[name])


@contextmanager
def three_plain_hosts(series: str | None) -> Iterator[HostsDriver]:
    if reason := why_impossible():
        pytest.skip(reason)
    cluster = NetCluster(series=series)
    with closing(HostsDriver(cluster)) as driver:
        try:
            layout.write(cluster.demo.directory / setups.PLUGINS, lived_in.PLUGINS, cluster.owner)
            cluster.form()
            yield driver
        except BaseException:
            print(cluster.describe())
            raise
