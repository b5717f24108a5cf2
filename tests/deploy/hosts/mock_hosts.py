"""Hosts in directories. Requests pass through the real format to the real `Machine`; systemd and ssh are stand-ins."""

import uuid
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

from rmqcluster.base.config.load import load
from rmqcluster.cli.hosts.directory import write_files
from rmqcluster.deploy.hosts import agent, layout, redis_service, release
from rmqcluster.deploy.hosts.change import HostsChange
from rmqcluster.deploy.hosts.facts import UnitState
from rmqcluster.deploy.hosts.fleet import HostFleet
from rmqcluster.deploy.hosts.machine import Machine
from rmqcluster.deploy.hosts.project import HostsProject, host_of
from rmqcluster.deploy.hosts.ssh import SshHost
from rmqcluster.deploy.hosts.systemd import Systemd
from rmqcluster.deploy.rollout import applications, planner
from rmqcluster.deploy.rollout.model import Observed
from rmqcluster.deploy.rollout.survey import Survey, SurveyedMember
from rmqcluster.deploy.swarm.project import environment
from rmqcluster.errors import PlatformUnavailable

THREE = ("mq1", "mq2", "mq3")
HOSTS = "127.0.0.1 localhost\n10.0.0.1 mq1.example.org mq1\n"
REDIS = redis_service.NAME


class MockHost(Systemd):
    """One host's state, which outlasts a connection."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.units: dict[str, UnitState] = {}
        self.is_reachable = True
        self.has_redis = True
        self.blocked_ports = ()
        self.loopback_ports = ()
        (root / "run").mkdir(parents=True)
        self.write(layout.HOSTS_FILE, HOSTS)
        self.install_rabbitmq("4.2.5")

    def install_rabbitmq(self, version: str) -> None:
        self.rabbitmq = self.root / f"rabbitmq_server-{version}"
        for script in ("rabbitmq-server", "rabbitmq-env"):
            self.write(f"/{self.rabbitmq.name}/sbin/{script}", "")

    def path(self, path: object) -> Path:
        return self.root / str(path).lstrip("/")

    def write(self, path: object, text: str) -> None:
        self.path(path).parent.mkdir(parents=True, exist_ok=True)
        self.path(path).write_text(text)

    def is_present(self):
        return True

    def states(self, *units):
        return [self.units.get(unit, UnitState()) for unit in units]

    def start(self, unit):
        assert self.path(layout.UNITS / unit).exists()
        if self.states(unit)[0].is_stopped:
            self.units[unit] = UnitState("active", uuid.uuid4().hex)

    def stop(self, unit):
        self.units.pop(unit, None)

    def disable(self, unit):
        assert self.path(layout.UNITS / unit).exists()

    def reload(self):
        pass

    def mask(self, unit):
        self.write(layout.UNITS / unit, "")

    def add_user(self, name, preferred_id):
        pass

    def journal(self, unit, count, since, cursor):
        return [{"at": 1.0, "text": f"the last words of {unit}", "cursor": "1"}]


class MockMachine(Machine):
    def __init__(self, resources: ExitStack, name: str, hosts: dict[str, MockHost]) -> None:
        super().__init__(resources, hosts[name], hosts[name].root)
        self._name = name
        self._hosts = hosts

    def unresolved(self, names):
        return [name for name in names if name not in self._hosts]

    def addresses_of(self, host):
        return [f"10.0.0.{host[-1]}"]

    def own_address(self, peer):
        return self._name

    def start_transfer(self, identity, fields, key):
        """Run the real program, with both of its ends on loopback."""
        super().start_transfer(identity, {**fields, "address": "127.0.0.1"}, key)

    def reaches(self, host, ports):
        return layout.REDIS_UNIT in self._hosts.get(host, self._systemd).units

    def probe(self, ports):
        def answer(host, port):
            if host == "localhost":
                return "open" if port in self._systemd.loopback_ports else "refused"
            return "silent" if port in self._hosts[host].blocked_ports else "refused"

        return {host: [answer(host, port) for port in ports[host]] for host in ports}

    def _settings(self, identity):
        data = self._root / identity.get("RABBITMQ_MNESIA_BASE", "/var/lib/rabbitmq/mnesia").lstrip("/")
        home = self._root / identity.get("RMQCLUSTER_BROKER_HOME", str(data.parent.relative_to(self._root))).lstrip("/")
        paths = {"RABBITMQ_MNESIA_BASE": str(data), "RMQCLUSTER_BROKER_HOME": str(home)}
        settings = load({**identity, **paths}, None, role="client", hostname=self._name)
        return replace(settings, rabbitmq_dir=self._systemd.rabbitmq)

    def _redis_server(self):
        return ["/usr/bin/redis-server", "redis"] if self._systemd.has_redis else []

    def _user_id(self, user):
        return self._root.stat().st_uid

    def _group_of(self, user):
        return self._root.stat().st_gid


class MockConnection(SshHost):
    def __init__(self, destination: str, hosts: dict[str, MockHost]) -> None:
        super().__init__(destination, release.running())
        self._host = hosts[host_of(destination)]
        self._machine = MockMachine(self._resources, self._host.root.name, hosts)

    def _exchange(self, request):
        if not self._host.is_reachable:
            raise PlatformUnavailable(f"{self.destination} is unreachable")
        return agent.answer(self._machine, request)

    def _ssh(self, options, command, is_marked=False):
        raise AssertionError(f"a mock host runs no command: {command}")


class MockSite(ExitStack):
    """Five hosts, and a directory for the first three."""

    def __init__(self, top: Path) -> None:
        super().__init__()
        self.hosts = {name: MockHost(top / name) for name in (*THREE, "mq4", "mq5")}
        self.directory = top / "shop"
        write_files(self.directory, ",".join(THREE), overwrite=False, settings={})
        self.set(RABBITMQ_SERIES="4.2")

    def set(self, **variables: str) -> None:
        environment.set_values(self.directory / ".env", variables)

    def new_fleet(self) -> HostFleet:
        project = HostsProject.read(self.directory)
        return self.enter_context(HostFleet(project, lambda destination: MockConnection(destination, self.hosts)))

    def change(self, **options: bool) -> HostsChange:
        """Begin a new command, which knows only what is in the directory and on the hosts."""
        self.close()
        self.fleet = self.new_fleet()
        self.fleet.contact_all(lock=True)
        return HostsChange(self.fleet, **options)

    def deploy(self, *names: str) -> None:
        """Deploy only these, in a command that is then killed."""
        platform = self.change().platform
        platform.commit()
        platform.deploy(names)

    def roll_out(self, names=THREE) -> None:
        self.deploy(REDIS, *names)
        self.deploy(REDIS)
        self.change().platform.tidy()

    def plan(self):
        """Return the planner's plan for a cluster in which all running members serve."""
        deployment = self.change().platform.observe()
        return planner.plan(
            applications.settled(Observed(deployment, serving(*(facts.name for facts in self.fleet.started.values()))))
        )

    def steps(self) -> list[str]:
        return [f"{step.kind} {' '.join(step.names)}".strip() for step in self.plan().steps]

    def refusals(self) -> str:
        return "\n".join(self.change().checked().refusals)


def serving(*hosts: str) -> Survey:
    members = {f"rabbit@{host}": SurveyedMember(serves=True, ready=True) for host in hosts}
    return Survey(members, tuple(members))
