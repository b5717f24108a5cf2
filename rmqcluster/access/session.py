"""A command's access to its cluster: the settings, Redis, and the addresses that are known without Redis."""

import os
import uuid
from dataclasses import dataclass
from functools import cached_property

from rmqcluster.base.config.host_settings import settings_file
from rmqcluster.base.config.load import load
from rmqcluster.base.config.settings import Settings
from rmqcluster.broker.conf.endpoints import management_endpoint
from rmqcluster.broker.node.files import DataVolume
from rmqcluster.cluster.core.hosts import MEMBERS_VARIABLE, own_address
from rmqcluster.cluster.store.redis_store import RedisStore
from rmqcluster.deploy.demo import state
from rmqcluster.deploy.demo.layout import default_directory
from rmqcluster.errors import RmqclusterError


@dataclass(frozen=True)
class Session:
    """The cluster of one run of a command. Settings are read on first use, which may raise ConfigurationError."""

    demo: bool = False

    @cached_property
    def settings(self) -> Settings:
        """A client's settings, in which those that only members need may be missing. The demo has wholly its own."""
        if self.demo:
            return load(state.client_environment(default_directory()), None, role="client")
        return load(os.environ, settings_file(os.environ), role="client")

    @cached_property
    def store(self) -> RedisStore:
        """The connection to Redis, for reading and for the operator's requests. It never writes a heartbeat."""
        return RedisStore(self.settings, node=self.settings.node, instance=f"cli-{uuid.uuid4().hex}")

    @cached_property
    def brokers(self) -> dict[str, str]:
        """The "host:port" of each management API that may be sent our passwords, by node name.

        The demo has them in its state file, and a stack's container has the members' names in its environment. On plain
        hosts they are this machine's and those that its own disk names. Neither Redis nor another supervisor may decide
        where a password goes.
        """
        if self.demo:
            return state.load(default_directory()).management_addresses()
        port = management_endpoint(self.settings).port
        if _stack_members():
            return {node: f"{host}:{port}" for node, host in _stack_members().items()}
        try:
            marker = DataVolume(self.settings).read().marker
        except RmqclusterError:
            marker = None  # the disk belongs to another user
        peers = {node: own_address(node, address) for node, address in (marker.peers if marker else ())}
        own = {self.settings.node: f"127.0.0.1:{port}"}
        return {node: address for node, address in peers.items() if address} | own

    @property
    def supervisors(self) -> dict[str, str]:
        """The node name of each supervisor that is known without Redis, by the "host:port" of its HTTP server."""
        if self.demo:
            return {f"127.0.0.1:{node.http_port}": node.name for node in state.load(default_directory()).nodes}
        if _stack_members():
            return {f"{host}:{self.settings.http_port}": node for node, host in _stack_members().items()}
        bind = self.settings.http_bind
        local = "127.0.0.1" if bind in ("0.0.0.0", "::", "[::]") else bind  # noqa: S104 - compared, not bound
        return {f"{local}:{self.settings.http_port}": self.settings.node}


def _stack_members() -> dict[str, str]:
    """Map node names to hosts, if this command runs in a container of a Swarm stack. Otherwise it is empty."""
    return {node: node.partition("@")[2] for node in os.environ.get(MEMBERS_VARIABLE, "").split(",") if "@" in node}
