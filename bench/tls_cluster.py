"""Three hosts whose members have TLS for clients and among themselves, as those of a new cluster do. As root."""

import http.client
from dataclasses import replace
from typing import Any
from unittest.mock import patch

import redis

from bench import rivals
from bench.publishers import ANY_MEMBER
from rmqcluster.base.config.settings import TlsMode
from rmqcluster.client import Servers
from rmqcluster.deploy.demo import setups, tls
from rmqcluster.deploy.demo.state import DemoState
from tests.support.clusters.netcluster import NetCluster


class TlsCluster(NetCluster):  # type: ignore[misc]
    demo: DemoState

    def form(self) -> None:
        names = (*map(self.address, self.numbers), self.demo.settings["REDIS_HOST"], ANY_MEMBER)
        leaves = tuple(replace(leaf, hosts=(*leaf.hosts, *names)) for leaf in tls.LEAVES)
        with patch.object(tls, "LEAVES", leaves):
            self.demo = tls.from_the_start(setups.pinned(self.demo, self.owner), TlsMode.ONLY, self.owner)
        self.bind_redis()
        super().form()

    def servers(self, *numbers: int, **account: Any) -> Servers:
        ports = [self.demo.node(number).amqps_port for number in numbers or self.numbers]
        plain = super().servers(*numbers, **account).listed
        secured = (replace(server, port=port, tls=True) for server, port in zip(plain, ports, strict=True))
        return Servers(secured, tls=rivals.trust(self.demo))

    def management(self, number: int) -> http.client.HTTPConnection:
        return rivals.management(self.demo, self.demo.node(number))

    def redis(self) -> "redis.Redis":
        return redis.Redis(
            host=self.demo.settings["REDIS_HOST"],
            port=self.demo.redis_tls_port,
            password=self.secret("redis"),
            ssl=True,
            ssl_ca_certs=str(self.demo.tls_file("ca")),
            decode_responses=True,
            socket_timeout=rivals.ANSWER_SECONDS,
        )
