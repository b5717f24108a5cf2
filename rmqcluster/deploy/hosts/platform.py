"""Plain hosts as the `Platform` of a rollout: reports what is deployed, and makes the moves over ssh.

A *seat* is the place of one possible member. The only *companion*, or other service, is Redis. The *intent*, which is
what a rollout stores about an unfinished change, is kept on every host.
"""

import os
import secrets
from collections.abc import Callable, Sequence
from dataclasses import replace

from rmqcluster.base.amounts import mebibytes
from rmqcluster.base.config import table
from rmqcluster.base.config.settings import TlsMode
from rmqcluster.base.process import programs
from rmqcluster.base.process.programs import Completed
from rmqcluster.base.text import Say, printable
from rmqcluster.cluster.core.hosts import HOSTS_VARIABLE, MEMBERS_VARIABLE
from rmqcluster.cluster.core.logins import AMQP, AMQPS
from rmqcluster.deploy.hosts import last_hosts, layout, redis_service, ssh
from rmqcluster.deploy.hosts.facts import FileSet, HostFacts
from rmqcluster.deploy.hosts.fleet import HostFleet, in_parallel, place_name
from rmqcluster.deploy.hosts.member_moves import SshMoves
from rmqcluster.deploy.hosts.ssh import SshHost
from rmqcluster.deploy.hosts.wanted import WantedHosts
from rmqcluster.deploy.rollout import named_version, renewal
from rmqcluster.deploy.rollout.applications import provision_input
from rmqcluster.deploy.rollout.files import REDIS_STARTS_EMPTY, permitted_features, plugin_change
from rmqcluster.deploy.rollout.model import COOKIE, SILENCE_SECONDS, Companion, Deployment, Intent, Seat
from rmqcluster.deploy.rollout.results import check_switched, last_words
from rmqcluster.deploy.rollout.rotation import CREDENTIALS, end_rotation
from rmqcluster.deploy.rollout.tls import together
from rmqcluster.errors import CommandFailed, PlatformUnavailable

SWITCH_SECONDS = 600.0  # the time limit of `switch-cookie`
RESTARTS_MAX = 3  # how often systemd may restart a newly deployed supervisor before that is a failure
FAILURE_LINES = 12


class HostsPlatform:
    """Carries out a rollout on hosts. If `wanted` is None, the members are wanted as they are, as for a restart."""

    def __init__(
        self,
        fleet: HostFleet,
        wanted: WantedHosts | None,
        say: Say = lambda _: None,
        after_deploying: Callable[[str], None] = lambda _: None,
    ) -> None:
        self._after_deploying = after_deploying  # is called with the name of each member that has got new files
        self._say = say
        self._fleet = fleet
        self._wanted = wanted
        self._ordered: set[str] = set()  # the revisions that this command has given to members
        self._has_switched_cookie = False
        self.moves = SshMoves(fleet, say)

    def commit(self) -> None:
        """Record the hosts as this cluster's, once the operator has agreed, so that a later command finds them all."""
        fleet = self._fleet
        destinations = {name: host.destination for name, host in fleet.hosts.items()}
        # Should the operator undo the edit, the new host of a moving member has to be found as its origin.
        arrivals = {place_name(name, to): to for name, to in destinations.items() if fleet.origins(name)}
        fleet.store(replace(fleet.record, hosts={**fleet.record.hosts, **destinations, **arrivals}))
        self._note_hosts()

    def tidy(self) -> None:
        """Finish a rollout: drop the hosts that have left, unused releases and data, and any rotation's record."""
        assert self._wanted is not None
        fleet = self._fleet
        self.moves.clear_origins()
        self.remove([name for name in fleet.hosts if name not in fleet.wanted])
        self._store_applications(self._wanted)
        fleet.call(fleet.hosts, "prune_releases", self._wanted.release.directory.name)
        fleet.call_with_identity(fleet.wanted, "remove_copies")
        record = fleet.record
        current = self._wanted.project.fingerprints | self._wanted.certificates.fingerprints
        replaced = {old for name, old in record.secrets.items() if name in current} | {*record.replaced_secrets}
        staying = {name: fleet.hosts[name].destination for name in fleet.wanted}
        fleet.store(
            replace(record, hosts=staying, secrets=current, replaced_secrets=sorted(replaced - {*current.values()}))
        )
        self._note_hosts()
        end_rotation(self)

    def observe(self) -> Deployment:
        fleet = self._fleet
        fleet.refresh()
        seats = tuple(self._seat(name) for name, facts in fleet.facts.items() if name == facts.name)
        deployment = Deployment(
            seats,
            intent=Intent.from_text(fleet.record.intent),
            has_expired_certificate=any(facts.has_expired_certificate for facts in fleet.started.values()),
        )
        if (wanted := self._wanted) is None:
            return deployment
        needs_cookie = any(COOKIE in seat.secrets for seat in seats) and not self._has_switched_cookie
        version = fleet.facts[fleet.wanted[0]].installed_version
        return replace(
            deployment,
            size=wanted.project.size,
            version=version,
            is_new=all(not seat.deployed and seat.version == "" for seat in seats),
            naming_advice=named_version.env_advice(version, wanted.project.variables),
            companions=(*self._companions(), *renewal.companions(self._renewals())),
            permitted=permitted_features(wanted.files.get(layout.CONF, b""), wanted.settings),
            credentials=(CREDENTIALS[COOKIE],) if needs_cookie else (),
            fingerprints=wanted.project.fingerprints,
            can_define=layout.DEFINITIONS in wanted.files,
            has_applications=layout.DEFINITIONS in wanted.files,
        )

    def invoke(self, arguments: Sequence[str], seconds: float) -> Completed:
        host = self._host_for_commands()
        if arguments[0] == "survey":
            try:
                return Completed(0, host.call("survey", arguments[1:], self._variables()))
            except CommandFailed as error:
                return Completed(error.exit_code, stderr=str(error).encode())
        return _reached(host, programs.run(self._command(host, arguments), seconds))

    def define(self, arguments: Sequence[str], say: Say) -> Completed:
        assert self._wanted is not None
        host = self._host_for_commands()
        vhosts = self._wanted.settings.get(table.QUORUM_VHOSTS.name, "none")
        argv = self._command(host, ("provision", "--file=-", f"--quorum-vhosts={vhosts}", *arguments))
        content = provision_input(arguments, self._wanted.settings, self._wanted.files[layout.DEFINITIONS])
        return _reached(host, programs.follow(argv, SILENCE_SECONDS, say, env=os.environ, content=content))

    def remember(self, intent: Intent) -> None:
        """Store the intent, after copying the files of each member whose change begins with it.

        A second attempt makes no copy, because that would be of the files which have failed.
        """
        fleet = self._fleet
        before = Intent.from_text(fleet.record.intent).underway
        beginning = [
            name
            for name, underway in intent.underway.items()
            if name not in before or (underway.reversible and not before[name].reversible)
        ]
        if self._wanted:
            fleet.call(beginning, "keep_previous")
        fleet.store(replace(fleet.record, intent=intent.as_text()))

    def copy_ahead(self, name: str, say: Say) -> None:
        fleet = self._fleet
        if fleet.holder(name) != name:
            self.moves.copy_ahead(name, say)
            return
        while left_bytes := fleet.hosts[name].call("copy_ahead", fleet.identity(name)):
            say(f"{mebibytes(left_bytes)} are left to copy")

    def deploy(self, names: Sequence[str]) -> None:
        fleet = self._fleet
        if redis_service.NAME in names:
            self._deploy_redis()
        if renewal.NAME in names:
            self._renew()
        members = [name for name in names if name in fleet.hosts]
        # These cannot talk to changed members, so all of them stop before any starts.
        holders = [fleet.holder(name) for name in members]
        fleet.call([name for name in holders if self._together(fleet.facts[name])], "stop", layout.UNIT)
        if self._wanted and members:
            self.moves.complete(members, self._new_revision)
        in_parallel(self._deploy_member, members)

    def install(self, credential: str) -> None:
        """Switch the brokers to the new cookie. Redis learns a new password when it is deployed."""
        assert self._wanted is not None
        host = self._host_for_commands()
        directory = host.call("scratch_directory")
        host.call("put", directory, {"cookie": self._wanted.settings[credential].encode()})
        check_switched(self.invoke(("switch-cookie", f"{directory}/cookie", "--yes", "--json"), SWITCH_SECONDS))
        self._has_switched_cookie = True

    def roll_back(self, name: str) -> None:
        self._fleet.hosts[name].call("roll_back", self._new_revision())

    def remove(self, names: Sequence[str]) -> None:
        self._fleet.call(names, "remove_member")

    def redis_displacement(self) -> list[str]:
        """Say how Redis is not where it is wanted, or not where members look for it. The list is empty if it is."""
        fleet = self._fleet
        wanted_host = fleet.redis_host
        if wanted_host is None:
            return []
        host_name = fleet.facts[wanted_host].host_name
        other_hosts = {facts.host_name for facts in fleet.facts.values() if facts.redis_files}
        other_hosts |= {facts.redis_host or "an unknown host" for facts in fleet.started.values()}
        if other_hosts := other_hosts - {host_name}:
            return [f"moves from {', '.join(sorted(other_hosts))} to {host_name}", REDIS_STARTS_EMPTY]
        return [] if fleet.facts[wanted_host].redis.runs else [f"not running on {host_name}"]

    def _note_hosts(self) -> None:
        try:
            last_hosts.write(self._fleet.project, self._fleet.record.hosts)
        except OSError as error:
            self._say(f"{last_hosts.FILE} cannot be written, so never replace all of {HOSTS_VARIABLE}: {error}")

    def _renewals(self) -> dict[str, FileSet]:
        """Return the renewed certificates that members take without a restart, by their hosts."""
        assert self._wanted is not None
        renewals = {name: self._wanted.renewals(facts) for name, facts in self._fleet.started.items()}
        return {name: files for name, files in renewals.items() if files}

    def _renew(self) -> None:
        renewals = self._renewals()
        for name, files in renewals.items():
            self._fleet.hosts[name].call("update_files", files)
        renewal.reload(self, [self._fleet.facts[name].node for name in renewals], self._say)

    def _store_applications(self, wanted: WantedHosts) -> None:
        """Write the applied accounts into the hosts' `.env`, for commands there and for each member's next start.

        The definitions go with them, since they may name these accounts.
        """
        for name, facts in self._fleet.started.items():
            if (
                name in self._fleet.wanted
                and any(wanted.other_applications(facts))
                and not any(wanted.differences(facts))
            ):
                files = wanted.files_of(facts)
                names = files.keys() & {layout.DEFINITIONS, layout.ENV}
                self._fleet.hosts[name].call("update_files", {file: files[file] for file in names})

    def _companions(self) -> tuple[Companion, ...]:
        """Return Redis if it has to be deployed: before the members if it has to accept more, and else after them."""
        if self._fleet.redis_host is None:
            return ()
        if displacement := self.redis_displacement():
            return (Companion(redis_service.NAME, tuple(displacement), early=True),)
        present = self._fleet.facts[self._fleet.redis_host].redis_files
        final = self._redis_files([])
        if not redis_service.accepts_all(present, final):
            line = "gets a new password, port or certificate; a last step removes any old password or port"
            return (Companion(redis_service.NAME, (line,), early=True),)
        changed = [f"{name}: changed" for name in layout.REDIS_FILES if present.get(name) != final.get(name)]
        return (Companion(redis_service.NAME, tuple(changed)),) if changed else ()

    def _redis_files(self, members: Sequence[HostFacts]) -> FileSet:
        """Return the files of a Redis that accepts the wanted settings, and those that these members have."""
        assert self._wanted is not None
        host = self._fleet.facts[str(self._fleet.redis_host)]
        clients = [self._wanted.settings, *(member.settings for member in members)]
        return redis_service.files_for(host, clients, self._wanted.project.prefix, self._wanted.certificates.redis)

    def _deploy_redis(self) -> None:
        """Run Redis on its host and on no other. The old one stops before any member learns of the new one."""
        assert self._wanted is not None
        fleet = self._fleet
        name = str(fleet.redis_host)
        _, user = fleet.facts[name].redis_server
        port = int(self._wanted.settings[table.REDIS_PORT.name])
        fleet.hosts[name].call("deploy_redis", self._redis_files([*fleet.started.values()]), user, port)
        fleet.call([other for other in fleet.hosts if other != name and fleet.facts[other].redis_files], "remove_redis")
        fleet.call(fleet.hosts, "point_to_redis", fleet.facts[name].host_name)

    def _deploy_member(self, name: str) -> None:
        fleet = self._fleet
        host = fleet.hosts[name]
        facts = fleet.facts[name]
        if self._wanted is None:
            fleet.hosts[fleet.holder(name)].call("restart", self._new_revision())
            return
        if name not in Intent.from_text(fleet.record.intent).underway:
            host.call("keep_previous")
        if fleet.redis_host:
            host.call("point_to_redis", fleet.facts[fleet.redis_host].host_name)
        # A member that is leaving keeps the size that it was started with.
        overrides = {} if name in fleet.wanted else {table.SIZE.name: str(facts.reader.value(table.SIZE))}
        host.call("deploy", self._wanted.files_of(facts, overrides), self._new_revision(), fleet.identity(name))
        self._after_deploying(name)

    def _new_revision(self) -> str:
        revision = secrets.token_hex(8)
        self._ordered.add(revision)
        return revision

    def _host_for_commands(self) -> SshHost:
        """Choose a host that has the cluster's settings, if possible one whose member runs and is not being changed."""
        fleet = self._fleet
        underway = Intent.from_text(fleet.record.intent).underway

        def drawbacks(name: str) -> tuple[bool, ...]:
            facts = fleet.facts[name]
            return not facts.is_installed, not facts.member.runs, facts.name in underway

        return fleet.hosts[min(fleet.facts, key=drawbacks)]

    def _command(self, host: SshHost, arguments: Sequence[str]) -> list[str]:
        return host.python(("-m", "rmqcluster", *arguments), self._variables())

    def _variables(self) -> dict[str, str]:
        """Return the variables that a command gets beside its host's settings."""
        variables = {MEMBERS_VARIABLE: ",".join(facts.node for facts in self._fleet.started.values())}
        if self._wanted:
            variables[table.SIZE.name] = str(self._wanted.project.size)
        return variables

    def _together(self, facts: HostFacts) -> str:
        if self._wanted is None:
            return ""
        # Such a member could not reach the renewed Redis, without which no member is drained.
        certificates = self._wanted.certificates
        if facts.has_expired_certificate and certificates.ca and not certificates.fit(facts):
            return "their certificate has expired, and the new one is from another CA"
        return together(facts.tls, self._wanted.tls, has_expired=facts.has_expired_certificate)

    def _seat(self, name: str) -> Seat:
        """Describe a member. A stopped one counts as deployed only if it failed after our own start."""
        wanted = self._wanted
        holder = self._fleet.holder(name)
        facts = self._fleet.facts[holder]
        unit = facts.member
        seat = Seat(facts.name, facts.node, facts.name in self._fleet.wanted if wanted else facts.is_installed)
        is_ordered = facts.start.revision in self._ordered
        if unit.is_stopped and not (is_ordered and unit.state == "failed"):
            return replace(seat, version=facts.disk_version if facts.has_data else "")
        reader = facts.reader
        addresses = {}
        if facts.tls is not TlsMode.ONLY:
            addresses[AMQP] = f"{facts.name}:{reader.value(table.NODE_PORT)}"
        if facts.tls is not TlsMode.OFF:
            addresses[AMQPS] = f"{facts.name}:{reader.value(table.AMQPS_PORT)}"
        has_failed = is_ordered and not unit.runs and (unit.is_stopped or unit.restarts >= RESTARTS_MAX)
        seat = replace(
            seat,
            deployed=True,
            runs=unit.runs,
            revision=facts.start.revision,
            instance=unit.invocation,
            version=facts.version,
            size=reader.value(table.SIZE),
            progress="" if unit.runs else f"its service is {unit.state}",
            failure=self._failure(holder) if has_failed else "",
            addresses=addresses,
        )
        if wanted is None:
            return seat
        return replace(
            seat,
            differences=(*self.moves.differences(name), *wanted.differences(facts)),
            has_data_to_copy=facts.is_moving or holder != name,
            changes_host=holder != name,
            definitions=tuple(wanted.other_definitions(facts)),
            applications=tuple(wanted.other_applications(facts)),
            secrets=tuple(wanted.changing_secrets(facts)),
            together=self._together(facts),
            plugins=plugin_change(facts.files.get(layout.PLUGINS), wanted.files.get(layout.PLUGINS, b"")),
        )

    def _failure(self, name: str) -> str:
        entries = self._fleet.hosts[name].call("journal", layout.UNIT, FAILURE_LINES)
        return "\n".join(["its supervisor has exited", *(f"  {printable(entry['text'], 400)}" for entry in entries)])


def _reached(host: SshHost, result: Completed) -> Completed:
    """Return the result of a command. Raises PlatformUnavailable if it is that of ssh, or of the time limit."""
    if result.code == ssh.FAILED or result.timed_out:
        raise PlatformUnavailable(f"a command on {host.destination} gave no answer: {last_words(result)}")
    return result
