"""The hosts of one cluster: finds them, locks them, and asks them all at once.

A host is known by the name in its node name, which need not be the *destination* by which ssh reaches it. While a
member moves, two hosts have its name. The one that is no longer wanted is its *origin*, and is known as `NAME on HOST`.
"""

from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from dataclasses import replace
from typing import Any, TypeVar

from rmqcluster.cluster.core.hosts import HOSTS_VARIABLE
from rmqcluster.deploy.hosts import last_hosts, layout, release, wire
from rmqcluster.deploy.hosts.facts import ClusterRecord, HostFacts
from rmqcluster.deploy.hosts.project import CLUSTER_ID, HostsProject, destinations, host_of
from rmqcluster.deploy.hosts.ssh import SshHost
from rmqcluster.deploy.releases import Releases
from rmqcluster.deploy.relocation import copies
from rmqcluster.deploy.rollout.background import repeating
from rmqcluster.deploy.rollout.model import COOKIE
from rmqcluster.errors import CommandFailed, ConfigurationError, PlatformUnavailable

Result = TypeVar("Result")


def in_parallel(act: Callable[[str], Result], hosts: Iterable[str]) -> dict[str, Result]:
    """Call `act` for all hosts at once, and return the results by host. An error is raised once all have ended."""
    names = list(hosts)
    pool = ThreadPoolExecutor(max(1, len(names)))
    futures = {name: pool.submit(act, name) for name in names}
    pool.shutdown(wait=False)
    for future in futures.values():
        future.exception()
    return {name: future.result() for name, future in futures.items()}


def place_name(member: str, destination: str) -> str:
    """Return the name by which one of the two hosts of a moving member is known."""
    return f"{member} on {host_of(destination)}"


class HostFleet(ExitStack):
    """The connections of one command. As a context manager, it closes them, which releases the hosts' locks."""

    def __init__(self, project: HostsProject, connect: Callable[[str], SshHost]) -> None:
        super().__init__()
        self.project = project
        self.hosts: dict[str, SshHost] = {}  # those that have answered, by name
        self.facts: dict[str, HostFacts] = {}  # as they last reported them
        self.failures: dict[str, str] = {}  # why the others cannot be used, by destination
        self.former_members: dict[str, str] = {}  # by destination: the member that is moving away from there
        self.lost_hosts: dict[str, str] = {}  # why the cluster's last hosts cannot be used, if it was found on no host
        self._connect = connect
        self._is_locked = False

    @property
    def record(self) -> ClusterRecord:
        """The latest copy of the cluster's record."""
        records = (facts.cluster for facts in self.facts.values())
        return max(records, key=lambda record: record.serial, default=ClusterRecord())

    @property
    def wanted(self) -> list[str]:
        """The names of the hosts that are to be members."""
        return [name for name, host in self.hosts.items() if host.destination in self.project.hosts]

    @property
    def started(self) -> dict[str, HostFacts]:
        """The facts of the hosts whose member runs, or is trying to."""
        return {name: facts for name, facts in self.facts.items() if not facts.member.is_stopped}

    @property
    def releases(self) -> Releases:
        """The releases of rmqcluster that the running members have."""
        running = {name: facts for name, facts in self.facts.items() if facts.member.runs}
        return {name: release.version_in(facts.files.get(layout.LAUNCHER, b"")) for name, facts in running.items()}

    @property
    def redis_host(self) -> str | None:
        """The name of the host on which Redis is wanted, if there is one and it has answered."""
        return next((name for name, host in self.hosts.items() if host.destination == self.project.redis_on), None)

    def origins(self, member: str) -> list[str]:
        """Return the names of the other hosts that have, or were to get, this member's data."""
        return [name for name, facts in self.facts.items() if facts.name == member and name != member]

    def holder(self, member: str) -> str:
        """Return the name of the host with the member's valid data. If there is none, it is the member's own."""
        data = {name: self.facts[name].data for name in (member, *self.origins(member))}
        return copies.holder(data, member) or member

    def identity(self, name: str) -> dict[str, str]:
        """Return the settings that say what this host's member is called, and where its data and its RabbitMQ are."""
        return self._identity_at(self.hosts[name].destination)

    def contact(self, wanted: Iterable[str]) -> None:
        """Connect to these destinations, and enter each in `hosts` or in `failures`."""
        connections = {destination: self.enter_context(closing(self._connect(destination))) for destination in wanted}
        for host in connections.values():
            self.enter_context(repeating(wire.SILENCE_SECONDS / 8, host.keep_alive))

        def facts_or_failure(destination: str) -> HostFacts | str:
            try:
                return self._facts_of(connections[destination])
            except (PlatformUnavailable, CommandFailed) as error:
                return str(error)

        for destination, answer in in_parallel(facts_or_failure, connections).items():
            if isinstance(answer, str):
                self.failures[destination] = answer
            elif name := self._name_for(destination, answer):
                self.hosts[name] = connections[destination]
                self.facts[name] = answer

    def contact_all(self, *, lock: bool) -> None:
        """Connect to the wanted hosts, and to those that the cluster still has. With `lock`, raises Busy."""
        self._is_locked = lock
        self.contact(self.project.hosts)
        self._contact_recorded(self.record, self._foreign_names())

    def find_unlisted_cluster(self) -> None:
        """If no listed host knows the cluster, look for it where this directory has last deployed it. Raises Busy.

        Only a rollout does so. In a copy of the directory with other hosts, `down` must not reach the original.
        """
        if self.record.hosts or self.failures:
            return
        listed = set(map(host_of, self.project.hosts))
        with HostFleet(self.project, self._connect) as last:  # apart, since these hosts may no longer be ours
            last.former_members = last_hosts.read(self.project)
            last.contact(destination for destination in last.former_members if host_of(destination) not in listed)
        if last.record.hosts:
            self._contact_recorded(last.record, set(last.record.hosts))
        else:
            self.lost_hosts = last.failures

    def _contact_recorded(self, record: ClusterRecord, movable: set[str]) -> None:
        """Connect to the record's unlisted hosts, and take any locks. `movable` members may be changing hosts."""
        tried = set(map(host_of, self.project.hosts))
        former: list[str] = []
        for name, destination in record.hosts.items():
            member = name.partition(" ")[0]
            may_move = member != name or member in movable
            if host_of(destination) not in tried and (may_move or name not in self.hosts):
                tried.add(host_of(destination))
                with suppress(ValueError):  # a host's record is held to the same rule as `.env`
                    former += destinations(destination)
                    self.former_members |= {destination: member} if may_move else {}
        self.contact(former)
        if self._is_locked:
            for name in sorted(self.hosts):  # in one order, so that one of two commands gets all locks
                self.hosts[name].lock()
            self.refresh()

    def require_all(self) -> None:
        """Raise PlatformUnavailable if a host has not answered."""
        if self.failures:
            raise PlatformUnavailable("\n".join([*self.failures.values(), "Nothing was changed"]))

    def refresh(self) -> None:
        """Read all facts again. Raises PlatformUnavailable if a host is silent, whose member may well be serving."""
        self.facts = in_parallel(lambda name: self._facts_of(self.hosts[name]), self.hosts)

    def call(self, names: Iterable[str], method: str, *arguments: object) -> dict[str, Any]:
        """Send the same request to these hosts, and return the results by name."""
        return in_parallel(lambda name: self.hosts[name].call(method, *arguments), names)

    def call_with_identity(self, names: Iterable[str], method: str) -> dict[str, Any]:
        """Send a request whose argument is the host's `identity`, and return the results by name."""
        return in_parallel(lambda name: self.hosts[name].call(method, self.identity(name)), names)

    def store(self, record: ClusterRecord) -> None:
        """Make this the cluster's record on all hosts."""
        record = replace(record, cluster_id=self.project.cluster_id, serial=self.record.serial + 1)
        self.call(self.hosts, "store", record)
        self.facts = {name: replace(facts, cluster=record) for name, facts in self.facts.items()}

    def _name_for(self, destination: str, facts: HostFacts) -> str | None:
        """Return the name of a host that has answered, or None if that is only an earlier way to a known host."""
        namesake = self.facts.get(facts.name)
        if namesake is None:
            return facts.name
        if destination in self.former_members:
            if namesake.host_name != facts.host_name:
                return place_name(facts.name, destination)
            if (namesake.member, namesake.data) == (facts.member, facts.data):
                return None
        raise ConfigurationError(
            f"{self.hosts[facts.name].destination} and {destination} are both called {facts.name}. "
            "Give each host a name of its own"
        )

    def _foreign_names(self) -> set[str]:
        """Return the members that are, or are to be, on a host of another name."""
        return {*self.project.member_names.values(), *(name for facts in self.facts.values() for name in facts.aliases)}

    def _identity_at(self, destination: str) -> dict[str, str]:
        return self.project.identity_as((self.former_members | self.project.member_names).get(destination, ""))

    def _facts_of(self, host: SshHost) -> HostFacts:
        facts = HostFacts.from_json(host.call("facts", self._identity_at(host.destination)))
        is_in_use = facts.is_installed or facts.has_data
        cookies = {facts.settings.get(COOKIE), self.project.variables.get(COOKIE)} - {None, ""}
        if facts.is_installed and not facts.cluster.cluster_id and len(cookies) > 1:
            raise CommandFailed(
                f"{host.destination} was installed by hand, and belongs to a cluster with another {COOKIE}. "
                f"To take it over, use its .env (docs/hosts.md). Otherwise correct {HOSTS_VARIABLE}"
            )
        if facts.cluster.cluster_id in ("", self.project.cluster_id):
            return facts
        if is_in_use:
            raise CommandFailed(
                f"{host.destination} belongs to a cluster with another {CLUSTER_ID}. "
                f"Use that cluster's directory, or correct {HOSTS_VARIABLE}"
            )
        return replace(facts, cluster=ClusterRecord())
