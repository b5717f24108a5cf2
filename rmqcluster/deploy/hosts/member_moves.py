"""Moves members to other hosts over ssh: checks a move, makes it, and clears the old host afterwards.

A member is wanted on the host that has its name in the fleet. Its *origins* are the other hosts that have a copy of its
data, and its *holder* is the one with the valid copy.
"""

from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial

from rmqcluster.base.commands import UP, Command
from rmqcluster.base.config.sources import Reader
from rmqcluster.base.text import Say
from rmqcluster.deploy.hosts import firewall, layout, redis_service
from rmqcluster.deploy.hosts.fleet import HostFleet, in_parallel
from rmqcluster.deploy.hosts.project import REDIS_ON
from rmqcluster.deploy.hosts.ssh import SshHost
from rmqcluster.deploy.relocation import copies, transfer
from rmqcluster.deploy.relocation.copies import Role
from rmqcluster.deploy.relocation.transfer import MoveAction, MoveProgress, MoveRequest, MoveRoute
from rmqcluster.errors import CommandFailed, PlatformUnavailable


@dataclass(frozen=True, slots=True)
class _SshEnd:
    name: str
    host: SshHost
    identity: dict[str, str]

    @contextmanager
    def running(self, request: MoveRequest, key: bytes) -> Iterator[Callable[[], MoveProgress]]:
        self.host.call("start_transfer", self.identity, request, key)
        try:
            yield lambda: MoveProgress(**self.host.call("transfer_progress"))
        finally:
            with suppress(PlatformUnavailable):  # it ends with its agent
                self.host.call("end_transfer")


class SshMoves:
    """The moves that the fleet's hosts call for, of which there are usually none."""

    def __init__(self, fleet: HostFleet, say: Say) -> None:
        self._fleet = fleet
        self._say = say

    def differences(self, member: str) -> list[str]:
        """Return the plan's line for a member that has to move."""
        facts = self._fleet.facts
        holder = self._fleet.holder(member)
        route = f"from {facts[holder].host_name} to {facts[member].host_name}"
        return [f"moves {route}, with all its data"] if holder != member else []

    def consequences(self) -> Iterator[str]:
        """Yield what the operator has to know about the moves."""
        facts = self._fleet.facts
        for member in self._moving():
            old_host = facts[self._fleet.holder(member)].host_name
            new_host = facts[member].host_name
            if facts[member].own_name:
                yield (
                    f"{facts[member].node} keeps its name: {layout.HOSTS_FILE} on the members' hosts will point "
                    f"{member} to {new_host}."
                )
            yield (
                f"Afterwards: its data and files are removed from {old_host}. Name {new_host} instead in your "
                f"clients' server lists, and in any proxy:  {Command('haproxy')}"
            )

    def all_differences(self) -> Iterator[str]:
        """Yield the plan's lines for all moves, also those of stopped members and those that were given up."""
        fleet = self._fleet
        for member in fleet.wanted:
            yield from (f"{member}: {line}" for line in self.differences(member))
            for origin in fleet.origins(member):
                if origin != fleet.holder(member):
                    yield f"{member}: a copy of its data is removed from the host {fleet.facts[origin].host_name}"

    def warnings(self) -> Iterator[str]:
        fleet = self._fleet
        for destination, member in fleet.former_members.items():
            if destination in fleet.failures:
                yield f"{destination} does not answer, so any copy of the data of {member} stays there. It cannot start"

    def refusals(self) -> Iterator[str]:
        """Yield why a member cannot move, or cannot be where it is wanted."""
        fleet = self._fleet
        for member in fleet.wanted:
            facts = fleet.facts[member]
            if fleet.origins(member) or facts.data.is_marked:
                yield from (f"{member}: {reason}" for reason in self._obstacles(member))
            if facts.own_name in fleet.hosts:
                yield f"{member}: {facts.own_name} is the name of another member. Give that host a name of its own"
        if any(fleet.facts[name].own_name for name in fleet.wanted):
            for name, takes_aliases in fleet.call(fleet.wanted, "takes_aliases").items():
                if not takes_aliases:
                    yield (
                        f"{fleet.facts[name].host_name}: a member that moves needs a line in {layout.HOSTS_FILE}. "
                        f"Make that file writable, and put `files` before `dns` in {layout.NSSWITCH}"
                    )
        redis = fleet.facts.get(fleet.redis_host or "")
        if redis and self._is_alias(redis.host_name) and fleet.holder(redis.name) != redis.name:
            yield f"{redis.host_name} still means another host. Until its member is back, name another in {REDIS_ON}"

    def unreachable_data(self, listed: Collection[str] | None) -> Iterator[str]:
        """Yield a refusal for each member whose data may be on a silent host, unless the cluster has forgotten it."""
        fleet = self._fleet
        for destination, member in fleet.former_members.items():
            if destination in fleet.failures and member in fleet.wanted:
                facts = fleet.facts[fleet.holder(member)]
                if facts.data.role is not Role.UNMARKED and (listed is None or facts.node in listed):
                    yield fleet.failures[destination]
                    yield f"{member}: its data may be there. If that host is gone for good, see docs/scale.md"

    def copy_ahead(self, member: str, say: Say) -> None:
        """Copy the data of a member that serves. Raises CommandFailed."""
        transfer.send_ahead(self._route(member), member, say)

    def complete(self, members: Sequence[str], new_revision: Callable[[], str]) -> None:
        """Stop those of these members that move, bring the rest of their data over, and point their names there.

        If that fails, the member is started again where it was. Raises CommandFailed.
        """
        fleet = self._fleet
        for member in filter(fleet.origins, members):
            holder = fleet.holder(member)
            facts = fleet.facts[holder]
            if facts.data.role is Role.ARRIVING and facts.data.token:
                transfer.run(self._end(holder), MoveAction.RELEASE, facts.data.token)
            if holder != member:
                stop = partial(fleet.hosts[holder].call, "stop", layout.UNIT)
                start = partial(fleet.hosts[holder].call, "restart", new_revision())
                transfer.hand_over(self._route(member), member, stop, start, self._say)
            fleet.call(fleet.origins(member), "stop", layout.UNIT)
            fleet.refresh()
            self.update_aliases()

    def update_aliases(self) -> None:
        """Point the name of each member that is on a host of another name to that host, on all hosts."""
        fleet = self._fleet
        holders = [fleet.facts[fleet.holder(name)] for name, facts in fleet.facts.items() if name == facts.name]
        targets = {facts.name: facts.own_name for facts in holders if facts.own_name}

        def update(name: str) -> None:
            host = fleet.hosts[name]
            foreign = {alias: target for alias, target in targets.items() if alias != fleet.facts[name].host_name}
            host.call("set_aliases", {alias: host.call("addresses_of", target) for alias, target in foreign.items()})

        in_parallel(update, [name for name, facts in fleet.facts.items() if targets or facts.aliases])

    def clear_origins(self) -> None:
        """Remove all that `up` has put on the hosts that members have left, and drop those from the fleet."""
        fleet = self._fleet
        for member in filter(fleet.origins, fleet.wanted):
            for origin in fleet.origins(member):
                if fleet.facts[member].data.role is not Role.UNMARKED or fleet.holder(member) != member:
                    raise CommandFailed(f"{member} has not finished its move. Type:  {UP}")
                transfer.run(self._end(origin), MoveAction.DISCARD)
                for unit in layout.UNITS_TO_STOP:
                    fleet.hosts[origin].call("stop", unit)
                self._bring_points(origin, member)
                fleet.call_with_identity([origin], "remove_belongings")
                fleet.hosts.pop(origin).call("remove_rmqcluster")
                del fleet.facts[origin]

    def _bring_points(self, origin: str, member: str) -> None:
        """Copy the local restore points of a host that is about to be cleared to its member's new host."""
        fleet = self._fleet
        source, target = fleet.hosts[origin], fleet.hosts[member]
        names = source.call("local_points")
        # If a move was given up, the member's own host has the points that count.
        if not names or fleet.facts[member].backup_files:
            return
        self._say(f"copying the restore points of {fleet.facts[origin].host_name} to {fleet.facts[member].host_name}")
        for name in names:
            target.call("receive_point", name, source.call("read_point", str(layout.LOCAL_POINTS), name))
        target.call("accept_points")

    def _moving(self) -> list[str]:
        return [member for member in self._fleet.wanted if self._fleet.holder(member) != member]

    def _obstacles(self, member: str) -> Iterator[str]:
        fleet = self._fleet
        ends = map(self._end, (member, *fleet.origins(member)))
        target = fleet.facts[member].host_name
        inspected = {end.name: transfer.inspect(end) for end in ends}
        yield from copies.refusals(inspected, target)
        if (holder := fleet.holder(member)) == member:
            return
        if copies.holder(inspected, target) == target:
            yield "both hosts see the same files, so there is nothing to copy. Unmount them on the new host"
            return
        if fleet.hosts[holder].call("unresolved", [target]):
            yield f"{fleet.facts[holder].host_name} cannot resolve {target}. Add it to DNS or to its /etc/hosts"
            return
        route = self._route(member)
        ports = [route.port, *([redis_service.PORT] if fleet.redis_host == member else [])]
        answers = fleet.hosts[holder].call("probe", {route.address: ports})[route.address]
        if blocked := [str(port) for port, answer in zip(ports, answers, strict=True) if answer == "silent"]:
            yield f"{route.source.name} cannot reach TCP ports {', '.join(blocked)} of {target}. Open them there"

    def _route(self, member: str) -> MoveRoute:
        """Return the way from the holder. It uses the broker's port, which the firewall has open and is free there."""
        fleet = self._fleet
        holder = fleet.holder(member)
        address = fleet.facts[member].host_name
        if self._is_alias(address):  # the member is going back, and that name still means its present host
            address = fleet.hosts[member].call("own_address", fleet.facts[holder].host_name)
        port = firewall.dist_port(Reader(fleet.project.member_settings, None, lenient=True))
        return MoveRoute(self._end(holder), self._end(member), address, port)

    def _is_alias(self, name: str) -> bool:
        return any(name in facts.aliases for facts in self._fleet.facts.values())

    def _end(self, name: str) -> _SshEnd:
        fleet = self._fleet
        return _SshEnd(fleet.facts[name].host_name, fleet.hosts[name], fleet.identity(name))
