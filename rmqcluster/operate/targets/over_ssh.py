"""The target for hosts that `up` deploys over ssh. Commands and requests run on one of those hosts."""

import os
import re
from collections.abc import Sequence
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING

from rmqcluster.base.commands import UP, Here
from rmqcluster.base.hosting import Hosting
from rmqcluster.base.process import programs
from rmqcluster.cluster.core.hosts import COMMAND_VARIABLE, DESTINATIONS_VARIABLE
from rmqcluster.deploy.releases import Releases, is_too_old
from rmqcluster.errors import ConfigurationError, NotRunning, PlatformUnavailable
from rmqcluster.operate.operator_name import OPERATOR_VARIABLE, operator_name
from rmqcluster.operate.targets.base import ClusterTarget

if TYPE_CHECKING:  # every command imports this module, so the rest is imported only where it is needed
    from rmqcluster.access.operator_side import Operator
    from rmqcluster.deploy.hosts.fleet import HostFleet
    from rmqcluster.deploy.hosts.project import HostsProject
    from rmqcluster.deploy.hosts.ssh import SshHost
    from rmqcluster.operate.targets.requests import Answer, Request
    from rmqcluster.operate.targets.stack_commands import SentFile


class SshTarget(ClusterTarget):
    """The hosts that the `.env` in `directory` names."""

    hosting = Hosting.SSH

    def __init__(self, directory: Path) -> None:
        super().__init__()
        self.directory = directory
        self._is_stopped = False

    @property
    def name(self) -> str:
        return f"the cluster on {', '.join(self.project.hosts)}"

    @cached_property
    def project(self) -> "HostsProject":
        from rmqcluster.deploy.hosts.project import HostsProject

        return HostsProject.read(self.directory)

    def fleet(self) -> "HostFleet":
        """Return a fleet that has contacted no host yet. It is closed with this target."""
        from rmqcluster.deploy.hosts import release, ssh
        from rmqcluster.deploy.hosts.fleet import HostFleet

        return self.enter_context(HostFleet(self.project, lambda name: ssh.SshHost(name, release.running())))

    def ask(self, request: "Request", operator: "Operator | None" = None) -> "Answer":
        from rmqcluster.base.process.streams import Piped
        from rmqcluster.deploy import remote
        from rmqcluster.operate.targets import requests

        host = self._host
        program = Piped(f"rmqcluster on {host.destination}", host.python(("-m", remote.MODULE), {}), os.environ)
        return requests.send(program, request, operator)

    def run(self, words: Sequence["str | SentFile"], *, terminal: bool) -> int:
        """Run `rmqcluster` with these arguments on a host, with our input and output. Return its exit code."""
        from rmqcluster.deploy.hosts import ssh

        host = self._host
        arguments = [word if isinstance(word, str) else self._sent(word) for word in words]
        # Only a destination from our own .env may get into a command that the operator pastes.
        destinations = self._fleet_for_commands.record.hosts
        pairs = (f"{name}={to}" for name, to in destinations.items() if to in self.project.listed_hosts)
        variables = {COMMAND_VARIABLE: Here.shell.prefix, DESTINATIONS_VARIABLE: " ".join(pairs)}
        variables[OPERATOR_VARIABLE] = operator_name()
        argv = host.python(("-m", "rmqcluster", *arguments), variables, terminal=terminal)
        code = programs.attach(argv, os.environ)
        if code == ssh.FAILED:
            raise PlatformUnavailable(f"the connection to {host.destination} was lost. Type the command again")
        return code

    def running_releases(self) -> Releases:
        """Ask only the first host whose member runs, unless that is too old: a dead host would delay each command."""
        with suppress(ConfigurationError):  # the command itself reports that
            fleet = self._fleet_for_commands
            return self._whole_fleet().releases if any(map(is_too_old, fleet.releases.values())) else fleet.releases
        return {}

    def how_to_start(self) -> str:
        return f"no member runs on the hosts that answer. To start them, type:  {UP}" if self._is_stopped else ""

    def failing_services(self) -> str:
        """Return a report on the services that have failed or keep exiting on any host that answers, or ""."""
        from rmqcluster.deploy.hosts.exits import exit_lines

        return "\n".join(exit_lines(self._whole_fleet()))

    def _whole_fleet(self) -> "HostFleet":
        """Return the fleet for commands, after contacting the rest of the members' hosts."""
        fleet = self._fleet_for_commands
        tried = {*fleet.failures, *(host.destination for host in fleet.hosts.values())}
        fleet.contact([destination for destination in self.project.hosts if destination not in tried])
        return fleet

    def _sent(self, file: "SentFile") -> str:
        """Copy a file to the host, and return the argument that names the copy."""
        name = re.sub(r"[^\w.-]", "_", file.name, flags=re.ASCII)[-100:].strip(".") or "file"
        directory = self._host.call("scratch_directory")
        self._host.call("put", directory, {name: file.content})
        return f"{file.prefix}{directory}/{name}"

    @cached_property
    def _fleet_for_commands(self) -> "HostFleet":
        """A fleet that has contacted one host after the other, up to the first whose member runs.

        The host of Redis comes first: one that was away while Redis moved still asks the old Redis.
        """
        fleet = self.fleet()
        for destination in sorted(self.project.listed_hosts, key=lambda host: host != self.project.redis_on):
            if not fleet.started:
                fleet.contact([destination])
        return fleet

    @cached_property
    def _host(self) -> "SshHost":
        """The first host whose member runs, or else the first that has the cluster's settings."""
        fleet = self._fleet_for_commands
        if fleet.started:
            return fleet.hosts[next(iter(fleet.started))]
        if installed := [name for name, facts in fleet.facts.items() if facts.is_installed]:
            self._is_stopped = True
            return fleet.hosts[installed[0]]
        fleet.require_all()
        raise NotRunning(f"{self.name} is not deployed. Type:  {UP}")
