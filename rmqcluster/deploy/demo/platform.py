"""The demo as the platform of a rollout: members are processes, and the intent is part of its record."""

import secrets
import signal
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import cache
from pathlib import Path

import rmqcluster
from rmqcluster import __version__
from rmqcluster.base.config.load import load
from rmqcluster.base.config.settings import TlsMode
from rmqcluster.base.config.table import QUORUM_VHOSTS
from rmqcluster.base.process import programs
from rmqcluster.base.process.programs import Completed
from rmqcluster.base.text import Say
from rmqcluster.broker.conf import haproxy
from rmqcluster.broker.node.files import DataVolume
from rmqcluster.broker.version import Scripts
from rmqcluster.cluster.core.disk import Disk
from rmqcluster.cluster.core.logins import AMQP, AMQPS
from rmqcluster.deploy.demo import (
    acts,
    app_definitions,
    layout,
    node,
    passed_on,
    proc,
    proxy,
    rabbitmq,
    rotation,
    services,
    setups,
    state,
    tasks,
    tls,
    watch,
)
from rmqcluster.deploy.demo.layout import Owner
from rmqcluster.deploy.demo.state import HOST, SECRET_SUFFIX, DemoState, NodeState, Setup, TlsUse
from rmqcluster.deploy.demo.tcp_ports import free_ports
from rmqcluster.deploy.rollout.files import file_differences, permitted_features, plugin_change
from rmqcluster.deploy.rollout.model import (
    COOKIE,
    SILENCE_SECONDS,
    SIZES,
    Companion,
    Credential,
    Deployment,
    Intent,
    Seat,
)
from rmqcluster.deploy.rollout.results import check_switched
from rmqcluster.deploy.rollout.rotation import CERTIFICATES, CREDENTIALS, POSTGRES_PASS, REDIS_PASS, end_rotation
from rmqcluster.deploy.rollout.tls import together
from rmqcluster.errors import ExitCode, NotRunning, PlatformUnavailable, RmqclusterError

NUMBERS = {f"rmq{number}": number for number in range(1, max(SIZES) + 1)}
SERVICES, TASKS, SECRETS = ("redis", "epmd"), "tasks", "secrets"
REDIS_TLS = "redis-tls"
SWITCH_SECONDS = 600.0
Command = Callable[[Sequence[str]], Completed]
Provision = Callable[[bytes, str, Sequence[str], Say], Completed]  # definitions, quorum vhosts, options


@dataclass(frozen=True, slots=True)
class WantedDemo:
    size: int
    scripts: Scripts
    files: Mapping[str, bytes]
    tasks: bool
    secrets: Mapping[str, bytes] = field(default_factory=dict, repr=False)  # new values, by file name
    tls: TlsMode = TlsMode.OFF
    renew: bool = False  # the certificates
    quorum_vhosts: str = ""
    settings: passed_on.Values = field(default_factory=dict, repr=False)


class DemoPlatform:
    """Without `wanted`, members are wanted as they are. Nothing is written before `commit`.

    `survey` answers that command without a new process, which every second would take the brokers' processor time.
    `provision` does the same, unless it may convert queues: that can take hours, so it is watched for silence.
    """

    def __init__(
        self,
        demo: DemoState,
        wanted: WantedDemo | None,
        owner: Owner,
        say: Say,
        survey: Command | None = None,
        provision: Provision | None = None,
    ) -> None:
        self.demo, self.say = demo, say
        self._wanted, self._owner, self._survey, self._provision = wanted, owner, survey, provision
        self._is_committed = False
        self._started: dict[int, int] = {}  # by this command: member -> the length of its log until then
        self._installed: set[str] = set()
        self._secrets = dict(wanted.secrets) if wanted else {}  # until they are published
        self._tls = tls.use(demo, wanted.tls, renew=wanted.renew) if wanted else TlsUse()
        self._scripts = cache(rabbitmq.of_demo)

    def commit(self) -> None:
        """The operator has agreed: from now on, a command that asks for nothing continues this change."""
        demo, wanted = setups.pinned(self.demo, self._owner), self._wanted
        if wanted:
            demo = replace(
                demo,
                size=wanted.size,
                rabbitmq_directory=str(wanted.scripts.directory),
                rabbitmq_series=wanted.scripts.series,
                tasks_stopped=not wanted.tasks and bool(demo.tasks),
                tasks_size=demo.tasks_size or len(demo.nodes),
                tls=wanted.tls,
                quorum_vhosts=wanted.quorum_vhosts,
            )
            passed_on.write(demo.settings_directory(), wanted.settings, self._owner)
            if wanted.tls is not TlsMode.OFF:
                demo = tls.issue(demo, self._owner, renew=wanted.renew)
                self._tls = tls.use(demo, wanted.tls)
        rotation.keep(demo, self._secrets, self._owner)
        self._is_committed = True
        self._keep(demo)

    def tidy(self) -> None:
        """After a rollout: members beyond the size that were stopped already have not been its business."""
        if self._wanted:
            self.remove([name for name, number in NUMBERS.items() if number > self._wanted.size])
            end_rotation(self)

    def observe(self) -> Deployment:
        wanted = self._wanted
        conf = wanted.files["rabbitmq.conf"] if wanted else b""
        seats = tuple(map(self._seat, NUMBERS))
        of_proxy = self._proxy(wanted, seats) if wanted else []
        return Deployment(
            seats=seats,
            credentials=self._credentials(seats),
            size=wanted.size if wanted else None,
            version=wanted.scripts.version if wanted else None,
            companions=(*self._companions(wanted), *of_proxy) if wanted else (),
            intent=Intent.from_text(self.demo.intent),
            permitted=permitted_features(conf, wanted.settings if wanted else None),
            can_define=wanted is not None,
            proxy={} if of_proxy else proxy.addresses(self.demo),
        )

    def invoke(self, arguments: Sequence[str], seconds: float) -> Completed:
        if self._survey and arguments[0] == "survey":
            return self._survey(arguments[1:])
        environment = {layout.DIRECTORY_VARIABLE: str(self.demo.directory)}
        return run(("--demo", *arguments), environment, self.demo.directory, seconds)

    def define(self, arguments: Sequence[str], say: Say) -> Completed:
        assert self._wanted is not None
        content, vhosts = self._wanted.files[setups.DEFINITIONS], self._wanted.quorum_vhosts or "none"
        if self._provision and ("--plan" in arguments or {"--edits-only", "--no-conversion"} <= set(arguments)):
            said = self._provision(content, vhosts, arguments, say)
        else:
            argv, env = _command(("--demo", "provision", "--file=-", f"--quorum-vhosts={vhosts}", *arguments))
            env[layout.DIRECTORY_VARIABLE] = str(self.demo.directory)
            said = programs.follow(argv, SILENCE_SECONDS, say, env=env, cwd=self.demo.directory, content=content)
        if said.code == ExitCode.OK and "--yes" in arguments:
            self._keep(replace(self.demo, applied=setups.digest(content)))
        return said

    def remember(self, intent: Intent) -> None:
        """A member's way back is fixed as its change begins: a second attempt must not make the first one that."""
        demo, before = self.demo, Intent.from_text(self.demo.intent).underway
        for name, begun in intent.underway.items():
            one = self._node(name)
            if one and begun.reversible and not (name in before and before[name].reversible):
                demo = demo.with_node(replace(one, previous=one.setup))
        self._keep(replace(demo, intent=intent.as_text()))

    def deploy(self, names: Sequence[str]) -> None:
        if set(names) & set(SERVICES):
            self.demo = acts.start_services(self.demo, self._owner, self.say)
            self._installed.discard(REDIS_PASS)
        if REDIS_TLS in names:
            self.demo = tls.applied_to_redis(self.demo, self._redis_tls(), self._owner)
        self._stop_together(names)
        if SECRETS in names:
            rotation.publish(self.demo, self._owner, self.say)
            self._secrets = {}
        for name in names:
            if name in NUMBERS:
                one = self._node(name) or self._add(NUMBERS[name])
                self._restart(one.number, self._next_setup(one))
        if proxy.NAME in names:
            self.demo = proxy.start(self.demo, self._owner)
        if TASKS in names:
            self._deploy_tasks()

    def install(self, credential: str) -> None:
        if credential == COOKIE:
            file = self.demo.next_secret_file("cookie")
            check_switched(self.invoke(("switch-cookie", str(file), "--yes", "--json"), SWITCH_SECONDS))
        elif credential == REDIS_PASS:
            rotation.install_redis(self.demo, keep_old=True)
        else:
            self.demo = rotation.install_postgres(self.demo, self._owner)
        self._installed.add(credential)

    def roll_back(self, name: str) -> None:
        one = self.demo.node(NUMBERS[name])
        self._restart(one.number, one.previous or setups.of_node(self.demo, one))

    def remove(self, names: Sequence[str]) -> None:
        for one in filter(None, (self._node(name) for name in names if name in NUMBERS)):
            node.stop(self.demo, one.number)
            self._started.pop(one.number, None)
            staying = tuple(other for other in self.demo.nodes if other.number != one.number)
            self._keep(replace(self.demo, nodes=staying, removed=(*self.demo.removed, replace(one, supervisor=None))))
        if TASKS in names:
            tasks.stop(self.demo, self.say)

    def _stop_together(self, names: Sequence[str]) -> None:
        """None starts while another still runs that it could not talk to."""
        members = [one for name in names if (one := self._node(name)) and one.is_up and self._together(one)]
        proc.send([one.supervisor for one in members if one.supervisor], signal.SIGTERM)
        for one in members:
            node.stop(self.demo, one.number)

    def _together(self, one: NodeState) -> str:
        return together(one.tls.mode, self._tls.mode) if self._wanted else ""

    def _redis_tls(self) -> TlsUse:
        """What it has to serve now."""
        mode = tls.redis_mode(self.demo, self._tls.mode)
        return self._tls if mode is self._tls.mode else replace(self.demo.redis_tls, mode=mode)

    def _keep(self, demo: DemoState) -> None:
        self.demo = demo
        if self._is_committed:
            state.save(demo)

    def _node(self, name: str) -> NodeState | None:
        return next((one for one in self.demo.nodes if one.number == NUMBERS.get(name)), None)

    def _add(self, number: int) -> NodeState:
        """It is recorded together with its setup, by the start that follows."""
        demo = self.demo
        one = next((one for one in demo.removed if one.number == number), None)
        if one is None:
            amqp, management, distribution, http = free_ports(4, demo.ports())
            one = NodeState(number, amqp, management, distribution, http)
        nodes = tuple(sorted((*demo.nodes, one), key=lambda member: member.number))
        self.demo = replace(demo, nodes=nodes, removed=tuple(other for other in demo.removed if other != one))
        return one

    def _next_setup(self, one: NodeState) -> Setup:
        """With its files written. A member that leaves keeps its size."""
        wanted, setup = self._wanted, replace(setups.of_node(self.demo, one), revision=secrets.token_hex(4), unknown=())
        if wanted:
            size = wanted.size if one.number <= wanted.size else setup.size
            setup = Setup(setup.revision, size, str(wanted.scripts.directory), wanted.scripts.series, tls=self._tls)
            setup = replace(setup, quorum_vhosts=wanted.quorum_vhosts)
        files = wanted.files if wanted else setups.files_of(self.demo, one)
        own = {name: self.demo.secret_file(name, one) for name in state.SECRETS}
        kept = {name: path.read_bytes() for name, path in own.items() if path.suffix == SECRET_SUFFIX}
        copies = {f"{name}{SECRET_SUFFIX}": value for name, value in (self._secrets if wanted else kept).items()}
        settings = wanted.settings if wanted else passed_on.read(self.demo.settings_directory(one))
        member = setups.copied(self.demo, replace(one, setup=setup), {**files, **copies}, self._owner)
        passed_on.write(self.demo.settings_directory(member), settings, self._owner)
        return setup

    def _restart(self, number: int, setup: Setup) -> None:
        """The record changes between the stop and the start, so it never describes another process than runs."""
        node.stop(self.demo, number)
        one, log = replace(self.demo.node(number), supervisor=None, setup=setup), self.demo.log_file(number)
        if setup.tls.mode is not TlsMode.OFF:
            one = tls.with_ports(self.demo, one)
        self._keep(self.demo.with_node(one))
        self._started[number] = log.stat().st_size if log.exists() else 0
        with suppress(NotRunning):  # it has exited at once, which is observed as its failure
            self.demo = acts.start_supervisor(self.demo, number, self._owner)
        setups.prune(self.demo, one)

    def _deploy_tasks(self) -> None:
        demo = self.demo
        watch.await_members(demo, [one.number for one in demo.nodes], lambda _: None, acts.READY_SECONDS)
        app_definitions.check_edited_env_file(demo)
        if demo.tasks_size != len(demo.nodes) or tasks.outdated(demo):
            tasks.stop_clients(demo, self.say)
            self._keep(replace(demo, tasks_size=len(demo.nodes)))
        if demo.tasks_tls != self._tls:
            tasks.stop(demo, self.say)
            self._keep(replace(self.demo, tasks_tls=self._tls))
        self.demo = tasks.start(self.demo, self._owner, self.say)
        tasks.await_app_role(self.demo)

    def _seat(self, name: str) -> Seat:
        number, one = NUMBERS[name], self._node(name)
        seat = Seat(name, f"{name}@localhost", number <= self._wanted.size if self._wanted else one is not None)
        runs = one is not None and one.is_up
        if one is None:
            return seat
        if not (runs or number in self._started):
            disk = disk_of(self.demo, one)
            return replace(seat, version=disk.marker.version if disk and disk.marker else None)
        setup = setups.of_node(self.demo, one)
        ports = {AMQP: one.amqp_port, AMQPS: None if setup.tls.mode is TlsMode.OFF else one.amqps_port}
        is_renewed = self._wanted is not None and setup.tls.mode is self._tls.mode and setup.tls != self._tls
        if self._wanted:
            before = setups.files_of(self.demo, one)[setups.PLUGINS]
            seat = replace(seat, plugins=plugin_change(before, self._wanted.files[setups.PLUGINS]))
        return replace(
            seat,
            deployed=True,
            runs=runs,
            revision=setup.revision,
            instance=f"{one.supervisor.pid}-{one.supervisor.start_ticks}" if one.supervisor else "",
            # Nothing can be rolled back to files that are unknown, and nothing is to an unknown version.
            version=None if setup.unknown else self._scripts(setup).version,
            size=setup.size,
            differences=tuple(self._differences(one, setup, self._wanted)) if self._wanted else (),
            definitions=tuple(self._other_definitions(one, setup, self._wanted)) if self._wanted else (),
            secrets=(*rotation.changing(self.demo, one, self._secrets), *([CERTIFICATES] if is_renewed else [])),
            together=self._together(one),
            addresses={listener: f"{HOST}:{port}" for listener, port in ports.items() if port},
            failure="" if runs else watch.with_log(self.demo, number, watch.EXITED, self._started[number]),
        )

    def _differences(self, one: NodeState, setup: Setup, wanted: WantedDemo) -> list[str]:
        used = self._scripts(setup).directory
        found = [f"{name}: edited since the start" for name in setup.unknown]
        found += state.release_differences(one) + tls.differences(setup.tls, self._tls)
        release = one.release if one.is_up else __version__
        found += passed_on.differences(passed_on.read(self.demo.settings_directory(one)), wanted.settings, release)
        if used != wanted.scripts.directory:
            found.append(f"installation: {used.parent} -> {wanted.scripts.directory.parent}")
        for name, content in setups.files_of(self.demo, one).items():
            if content != wanted.files[name] and name != setups.DEFINITIONS:
                found += file_differences(name, content, wanted.files[name])
        return found + [f"secret {name}: changed" for name in rotation.changing(self.demo, one, self._secrets)]

    def _other_definitions(self, one: NodeState, setup: Setup, wanted: WantedDemo) -> Iterator[str]:
        before, now = setups.files_of(self.demo, one)[setups.DEFINITIONS], wanted.files[setups.DEFINITIONS]
        if before != now:
            yield from file_differences(setups.DEFINITIONS, before, now)
        if setup.quorum_vhosts != wanted.quorum_vhosts:
            yield f"{QUORUM_VHOSTS.name}: {setup.quorum_vhosts or 'not set'} -> {wanted.quorum_vhosts or 'not set'}"

    def _credentials(self, seats: Sequence[Seat]) -> tuple[Credential, ...]:
        due = {
            REDIS_PASS: "redis" in self._secrets and self.demo.redis.is_up,
            COOKIE: any(COOKIE in one.secrets for one in seats),
            POSTGRES_PASS: "scheduler" in self._secrets and "postgres" in self.demo.tasks,
        }
        return tuple(one for name, one in CREDENTIALS.items() if due[name] and name not in self._installed)

    def _proxy(self, wanted: WantedDemo, seats: Sequence[Seat]) -> list[Companion]:
        carried = proxy.protocols(self.demo)
        members_change = (
            wanted.size != len(self.demo.nodes)
            or any(member.tls.mode is not wanted.tls for member in self.demo.nodes)
            or any(
                plugin.runs(seat.plugins.enabled) != (plugin.name in carried)
                for seat in seats
                if seat.differences and seat.plugins.enabled
                for plugin in haproxy.PLUGINS
            )
        )
        lines = proxy.differences(self.demo, members_change=members_change)
        return [Companion(proxy.NAME, lines)] if lines else []

    def _companions(self, wanted: WantedDemo) -> tuple[Companion, ...]:
        demo = self.demo
        stopped = [name for name in SERVICES if not getattr(demo, name).is_up]
        found = [Companion(name, ("not running",), early=True) for name in stopped]
        if of_redis := tls.differences(demo.redis_tls, self._redis_tls()):
            found.append(Companion(REDIS_TLS, tuple(of_redis), early=self._redis_tls().mode is not TlsMode.OFF))
        elif of_redis := tls.differences(demo.redis_tls, self._tls):  # once no member uses its TLS port
            found.append(Companion(REDIS_TLS, tuple(of_redis)))
        if self._secrets:
            lines = [f"{name}: changed" for name in rotation.changing_in_postgres(demo, self._secrets)]
            found.append(Companion(SECRETS, (*lines, "the files that applications read get the new values")))
        told, outdated = demo.tasks_size or len(demo.nodes), tasks.outdated(demo) if wanted.tasks else []
        if wanted.tasks and (missing := tasks.missing(demo)):
            found.append(Companion(TASKS, (f"not running: {', '.join(missing)}",)))
        elif wanted.tasks and (of_tasks := tls.differences(demo.tasks_tls, self._tls)):
            is_first = wanted.tls is TlsMode.OFF and acts.is_running(
                demo
            )  # they leave the TLS ports before those close
            found.append(Companion(TASKS, tuple(of_tasks), early=is_first))
        elif wanted.tasks and told != wanted.size:
            found.append(Companion(TASKS, (f"servers of scheduler and workers: {told} -> {wanted.size}",)))
        elif outdated:
            found.append(Companion(TASKS, tuple(outdated)))
        elif not wanted.tasks and any(one.is_up for one in demo.tasks.values()):
            found.append(Companion(TASKS, ("no longer wanted",), wanted=False))
        return tuple(found)


def disk_of(demo: DemoState, one: NodeState) -> Disk | None:
    """None if it cannot be read, which its supervisor reports."""
    try:
        return DataVolume(load(node.environment(demo, one), None)).read()
    except RmqclusterError:
        return None


def run(arguments: Sequence[str], environment: Mapping[str, str], directory: Path, seconds: float) -> Completed:
    """A command of this rmqcluster, with none of the machine's settings. Raises PlatformUnavailable."""
    argv, own = _command(arguments)
    done = programs.run(argv, seconds, env=own | dict(environment), cwd=directory)
    if done.timed_out:
        raise PlatformUnavailable(f"rmqcluster {' '.join(arguments)} did not end within {seconds:g} s")
    return done


def _command(arguments: Sequence[str]) -> tuple[list[str], dict[str, str]]:
    own = {"PATH": services.SYSTEM_PATH, "LANG": "C.UTF-8", "PYTHONPATH": str(Path(rmqcluster.__file__).parent.parent)}
    return [sys.executable, "-m", "rmqcluster", *arguments], own
