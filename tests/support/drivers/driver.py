"""What a scenario can do to a cluster, whichever kind it is. Members are named as RabbitMQ names them.

A scenario operates the cluster with `run`, so through the command line and its targets, as an operator does.
The other methods are what no command offers: the faults, and a look past what the product reports.
"""

import http.client
import json
import subprocess
from abc import ABC, abstractmethod
from collections.abc import Hashable, Mapping, Sequence
from contextlib import closing
from pathlib import Path
from typing import TYPE_CHECKING, Any

import redis

from rmqcluster.base.timed_http import login
from rmqcluster.client import Server, Servers
from rmqcluster.cluster.core.model import Policy

if TYPE_CHECKING:
    from tests.support.swarm.hosts import Host
    from tests.support.swarm.stack import Stack

REDIS = "redis"  # stands where a member's name can, in the faults of the network
ANSWER_SECONDS = 3.0
Finished = subprocess.CompletedProcess[str]


class Driver(ABC):
    """A running cluster. Methods that start something return at once; those that end something, when it has ended."""

    overhead_seconds = 0.0  # what the way to the cluster adds to a time that is measured from here

    @property
    @abstractmethod
    def settings(self) -> Mapping[str, str]:
        """Those that its members were given."""

    @property
    def ttl_seconds(self) -> float:
        return float(self.settings.get("RMQCLUSTER_TTL_SECONDS") or Policy().ttl_seconds)

    @property
    def settle_seconds(self) -> float:
        return float(self.settings.get("RMQCLUSTER_SETTLE_SECONDS") or Policy().settle_seconds)

    # Operating and looking

    @abstractmethod
    def nodes(self) -> list[str]: ...

    @abstractmethod
    def run(self, *words: str) -> Finished:
        """`rmqcluster`, with whatever chooses this cluster. Nobody answers a question."""

    @abstractmethod
    def servers(self) -> Servers:
        """One for each member, in the order of `nodes`, with the administrator's account."""

    @abstractmethod
    def status(self, node: str) -> Mapping[str, Any] | None:
        """`status --json` as this member's supervisor gives it; None while it does not answer."""

    @abstractmethod
    def management(self, node: str, seconds: float = ANSWER_SECONDS) -> http.client.HTTPConnection:
        """A connection to its management API. Raises OSError."""

    @abstractmethod
    def redis(self) -> "redis.Redis":
        """A client that may do everything, and decodes the answers."""

    @abstractmethod
    def broker_process(self, node: str) -> Hashable | None:
        """Something that differs after each start of its broker; None while it has none."""

    def api(self, node: str, path: str) -> Any:
        """GET of its management API, as the administrator. Raises OSError without a usable answer."""
        account = self.servers().listed[0]
        try:
            with closing(self.management(node)) as connection:
                connection.request("GET", f"/api/{path}", headers=login(account.user, account.password))
                answer = connection.getresponse()
                if answer.status != http.client.OK:
                    raise OSError(f"{node} answered {answer.status} for {path}")
                return json.loads(answer.read())
        except (http.client.HTTPException, ValueError) as error:
            raise OSError(f"{node} gave no usable answer for {path}: {error}") from error

    # Faults of members

    @abstractmethod
    def kill(self, *nodes: str) -> None:
        """SIGKILL of supervisors and brokers, all at once. They stay away until `start`."""

    @abstractmethod
    def stop(self, *nodes: str) -> list[int]:
        """SIGTERM, all at once; the exit codes of their supervisors. They stay away until `start`."""

    @abstractmethod
    def start(self, *nodes: str) -> None: ...

    @abstractmethod
    def wipe(self, node: str) -> None:
        """Empty the disk of a member that was killed."""

    @abstractmethod
    def delete_files(self, node: str, pattern: str) -> None:
        """Delete the files with such a name, anywhere on the disk of a member that was killed."""

    @abstractmethod
    def freeze(self, node: str) -> None:
        """All its processes stand still, and its connections stay open."""

    @abstractmethod
    def thaw(self, node: str) -> None: ...

    # Faults of Redis

    @abstractmethod
    def kill_redis(self) -> None:
        """SIGKILL. It stays away until `start_redis`."""

    @abstractmethod
    def start_redis(self) -> None:
        """With what it had on disk. Returns when it answers."""

    @abstractmethod
    def freeze_redis(self) -> None: ...

    @abstractmethod
    def thaw_redis(self) -> None: ...

    # Afterwards

    @abstractmethod
    def heal(self) -> None:
        """End every fault that this driver has caused: all runs, and all is connected. It waits for no member."""

    @abstractmethod
    def close(self) -> None:
        """End what was started for the driver, and nothing else."""


class Processes(Driver):
    """A member's supervisor and its broker can be struck separately, and its disk can be read."""

    @abstractmethod
    def data_directory(self, node: str) -> Path:
        """Its RABBITMQ_MNESIA_BASE."""

    def delete_files(self, node: str, pattern: str) -> None:
        for file in self.data_directory(node).rglob(pattern):
            file.unlink()

    @abstractmethod
    def marker(self, node: str) -> Mapping[str, Any]:
        """What its disk says it is; empty for a blank one."""

    @abstractmethod
    def signal_broker(self, node: str, number: int) -> None: ...

    @abstractmethod
    def signal_supervisor(self, node: str, number: int) -> None: ...

    @abstractmethod
    def rabbitmqctl(self, node: str, *words: str) -> str:
        """Its output. Fails when it does."""


class Hosts(Driver):
    """Each member has a host of its own, whose power and network can be cut. `heal` restores both."""

    @abstractmethod
    def lose_hosts(self, *nodes: str) -> None:
        """They lose their power: they are silent at once, and no connection is closed."""

    @abstractmethod
    def isolate_host(self, node: str) -> None:
        """Nothing passes between it and the other hosts. It can still be asked."""

    def shares_host_with_redis(self, node: str) -> bool:
        return False


class SwarmHosts(Hosts):
    """They form a Swarm, which decides where Redis and the members run."""

    stack: "Stack"

    @abstractmethod
    def host_of(self, node: str) -> "Host":
        """The one with its label."""

    @abstractmethod
    def restore_hosts(self) -> None:
        """The first half of `heal`: it returns when their engines answer."""


class Links(Hosts):
    """Redis has a host of its own as well, and each direction between two hosts can be cut."""

    @abstractmethod
    def drop(self, sender: str, receivers: Sequence[str]) -> None:
        """What `sender` sends to them vanishes without an error."""

    @abstractmethod
    def reconnect(self) -> None:
        """Everything passes again."""

    @abstractmethod
    def supervisor(self, node: str) -> Server:
        """For a client that looks the brokers up there."""

    def cut(self, one_side: Sequence[str], other_side: Sequence[str]) -> None:
        for sender in one_side:
            self.drop(sender, other_side)
        for sender in other_side:
            self.drop(sender, one_side)

    def isolate_host(self, node: str) -> None:
        self.cut([node], [*(other for other in self.nodes() if other != node), REDIS])
