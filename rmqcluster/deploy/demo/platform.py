"""The demo as the `Platform` of a rollout: reports what is deployed, and makes the moves with local processes.

A *seat* is the place of one possible member, and a *companion* is any other service that has to be deployed. A member's
*setup* is what it is started with, including its own copies of the user's files; each restart gives it a new one. The
*intent*, which is what a rollout stores about an unfinished change, is kept in the demo's record.
"""

import secrets
import signal
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import cache
from pathlib import Path

import rmqcluster
from rmqcluster.base.config.applications import is_application_variable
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
    applications,
    backups,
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
from rmqcluster.deploy.rollout import renewal
from rmqcluster.deploy.rollout.applications import provision_input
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

NUMBERS = {f"rmq{number}": number for number in range(1, max(SIZES) + 1)}  # of all possible members, by name
# The names of the companions. TASKS stands for PostgreSQL, the scheduler and the workers together. SECRETS and
# REDIS_TLS are not services, but changes that are deployed like one.
SERVICES = ("redis", "epmd")
TASKS = "tasks"
SECRETS = "secrets"
REDIS_TLS = "redis-tls"
SWITCH_SECONDS = 600.0  # the time limit of `switch-cookie`
Command = Callable[[Sequence[str]], Completed]
# Its arguments are the definitions, the quorum vhosts, the options of `provision`, and where to print progress.
Provision = Callable[[bytes, str, Sequence[str], Say], Completed]


@dataclass(frozen=True, slots=True)
class WantedDemo:
    """What the demo is to be like after a change."""

    size: int
    scripts: Scripts  # the installation of RabbitMQ
    files: Mapping[str, bytes]  # the content of the user's files, by name
    tasks: bool  # whether PostgreSQL, the scheduler and the workers run
    secrets: Mapping[str, bytes] = field(default_factory=dict, repr=False)  # new values, by file name
    tls: TlsMode = TlsMode.OFF
    renew: bool = False  # issue new certificates
    quorum_vhosts: str = ""
    settings: passed_on.Values = field(default_factory=dict, repr=False)
    backup_settings: backups.Values = field(default_factory=dict, repr=False)
    naming_advice: str = ""  # as in `Deployment`


class DemoPlatform:
    """Carries out a rollout on the demo.

    Planning writes nothing to the demo: until `commit`, `remember` changes the record only in memory. Call `commit`
    before any move, such as `deploy`. If `wanted` is None, the members are wanted as they are, as for a plain restart.

    Commands of rmqcluster run in a child process, with two exceptions. If the function `survey` is given, it runs the
    command of that name in this process, because a new process every second would take CPU time from the brokers.
    `provision` does the same for its command, but only for a plan, or for edits that convert no queue. A conversion can
    take hours, so it runs in a child process, which is watched for silence.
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
        self.demo = demo
        self.say = say
        self._wanted = wanted
        self._owner = owner
        self._survey = survey
        self._provision = provision
        self._is_committed = False
        # The members that this command has started: number -> the size of its log before that start.
        self._started: dict[int, int] = {}
        self._installed: set[str] = set()  # the new secrets that their servers accept already
        self._secrets = dict(wanted.secrets) if wanted else {}  # the new values, until they are published
        self._tls = tls.use(demo, wanted.tls, renew=wanted.renew) if wanted else TlsUse()  # what servers are to get
        self._scripts = cache(rabbitmq.of_demo)

    def commit(self) -> None:
        """Save the wanted state, with its settings, certificates and new secrets, once the operator has agreed.

        From now on, even an `up` without options continues this change.
        """
        demo = setups.pinned(self.demo, self._owner)
        wanted = self._wanted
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
            backups.store(demo, wanted.backup_settings)
            if wanted.tls is not TlsMode.OFF:
                if wanted.renew:
                    demo = tls.with_expiry_recorded(demo)
                    state.save(demo)
                demo = tls.issue(demo, self._owner, renew=wanted.renew)
                self._tls = tls.use(demo, wanted.tls)
        rotation.keep(demo, self._secrets, self._owner)
        self._is_committed = True
        self._keep(demo)

    def tidy(self) -> None:
        """Finish after a rollout: remove the members beyond the wanted size, and record the end of any rotation.

        The rollout itself does not remove such a member if it was already stopped.
        """
        if self._wanted:
            self.remove([name for name, number in NUMBERS.items() if number > self._wanted.size])
            end_rotation(self)
            backups.refresh(self.demo)

    def observe(self) -> Deployment:
        """Report what runs now, and how that differs from what is wanted."""
        wanted = self._wanted
        conf = wanted.files["rabbitmq.conf"] if wanted else b""
        seats = tuple(map(self._seat, NUMBERS))
        proxy_companions = self._proxy(wanted, seats) if wanted else []
        return Deployment(
            seats=seats,
            credentials=self._credentials(seats),
            size=wanted.size if wanted else None,
            version=wanted.scripts.version if wanted else None,
            naming_advice=wanted.naming_advice if wanted else "",
            companions=(*self._companions(wanted), *proxy_companions) if wanted else (),
            intent=Intent.from_text(self.demo.intent),
            permitted=permitted_features(conf, wanted.settings if wanted else None),
            can_define=wanted is not None,
            has_applications=wanted is not None,
            proxy={} if proxy_companions else proxy.addresses(self.demo),
            has_expired_certificate=any(
                tls.has_expired(self.demo, server)
                for server in (self.demo.redis_tls, *(member.tls for member in self.demo.nodes))
            ),
        )

    def invoke(self, arguments: Sequence[str], seconds: float) -> Completed:
        """Run a command of rmqcluster on the demo. Raises PlatformUnavailable if it takes longer than `seconds`.

        That limit does not apply to a `survey` that runs in this process.
        """
        if self._survey and arguments[0] == "survey":
            return self._survey(arguments[1:])
        environment = {layout.DIRECTORY_VARIABLE: str(self.demo.directory)}
        return run(("--demo", *arguments), environment, self.demo.directory, seconds)

    def define(self, arguments: Sequence[str], say: Say) -> Completed:
        """Run `provision` on the wanted definitions, and record their hash if they were applied."""
        assert self._wanted is not None
        definitions = self._wanted.files[setups.DEFINITIONS]
        variables = applications.wanted_variables(self.demo, self._wanted.settings, self._secrets)
        content = provision_input(arguments, variables, definitions)
        vhosts = self._wanted.quorum_vhosts or "none"
        if self._provision and ("--plan" in arguments or {"--edits-only", "--no-conversion"} <= set(arguments)):
            result = self._provision(content, vhosts, arguments, say)
        else:
            argv, env = _command(("--demo", "provision", "--file=-", f"--quorum-vhosts={vhosts}", *arguments))
            env[layout.DIRECTORY_VARIABLE] = str(self.demo.directory)
            result = programs.follow(argv, SILENCE_SECONDS, say, env=env, cwd=self.demo.directory, content=content)
        if result.code == ExitCode.OK and "--yes" in arguments:
            self._keep(replace(self.demo, applied=setups.digest(definitions)))
        return result

    def remember(self, intent: Intent) -> None:
        """Store the intent in the demo's record, and note the setup of each member that may be rolled back.

        That setup is noted only when the member's change begins. Otherwise a second attempt would note the setup of the
        first, which has failed.
        """
        demo = self.demo
        underway_before = Intent.from_text(self.demo.intent).underway
        for name, underway in intent.underway.items():
            member = self._node(name)
            if member and underway.reversible and not (name in underway_before and underway_before[name].reversible):
                demo = demo.with_node(replace(member, previous=member.setup))
        self._keep(replace(demo, intent=intent.as_text()))

    def copy_ahead(self, name: str, say: Say) -> None:
        """Do nothing: the data of a demo's member stays where it is."""

    def deploy(self, names: Sequence[str]) -> None:
        """Start or restart these members and companions as they are wanted."""
        if REDIS_TLS in names:
            self.demo = tls.applied_to_redis(self.demo, self._redis_tls(), self._owner)
        if set(names) & set(SERVICES) or (REDIS_TLS in names and not self.demo.redis.is_up):
            self.demo = acts.start_services(self.demo, self._owner, self.say)
            self._installed.discard(REDIS_PASS)  # a restarted Redis knows only the password in its file
        if renewal.NAME in names:
            self._renew()
        self._stop_together(names)
        if SECRETS in names:
            rotation.publish(self.demo, self._owner, self.say)
            self._secrets = {}
            backups.refresh(self.demo)
        for name in names:
            if name in NUMBERS:
                member = self._node(name) or self._add(NUMBERS[name])
                self._restart(member.number, self._next_setup(member))
        if proxy.NAME in names:
            self.demo = proxy.start(self.demo, self._owner)
        if TASKS in names:
            self._deploy_tasks()
        if backups.NAME in names:
            self.demo = backups.start(self.demo)

    def install(self, credential: str) -> None:
        """Make the running brokers, Redis or PostgreSQL accept the new value of this secret."""
        if credential == COOKIE:
            file = self.demo.next_secret_file("cookie")
            check_switched(self.invoke(("switch-cookie", str(file), "--yes", "--json"), SWITCH_SECONDS))
        elif credential == REDIS_PASS:
            rotation.install_redis(self.demo, keep_old=True)
        else:
            self.demo = rotation.install_postgres(self.demo, self._owner)
        self._installed.add(credential)

    def roll_back(self, name: str) -> None:
        """Restart a member with the setup that it had before its change began."""
        member = self.demo.node(NUMBERS[name])
        self._restart(member.number, member.previous or setups.of_node(self.demo, member))

    def remove(self, names: Sequence[str]) -> None:
        """Stop these members or services. A removed member keeps its ports and its data."""
        for member in filter(None, (self._node(name) for name in names if name in NUMBERS)):
            node.stop(self.demo, member.number)
            self._started.pop(member.number, None)
            staying = tuple(other for other in self.demo.nodes if other.number != member.number)
            self._keep(
                replace(self.demo, nodes=staying, removed=(*self.demo.removed, replace(member, supervisor=None)))
            )
        if TASKS in names:
            tasks.stop(self.demo, self.say)
        if backups.NAME in names:
            self._keep(backups.remove(self.demo))

    def _takes_renewal(self, member: NodeState) -> bool:
        """Tell whether this member runs with an earlier certificate, and can take the new one without a restart."""
        is_renewed = member.tls.mode is self._tls.mode and member.tls != self._tls
        return is_renewed and member.is_up and not tls.has_expired(self.demo, member.tls)

    def _renew(self) -> None:
        """Have the running members use the certificate that `commit` has put in place of theirs, and record that."""
        members = [*filter(self._takes_renewal, self.demo.nodes)]
        renewal.reload(self, [member.name for member in members], self.say)
        for member in members:
            setup = replace(setups.of_node(self.demo, member), tls=self._tls)
            self._keep(self.demo.with_node(replace(member, setup=setup)))

    def _stop_together(self, names: Sequence[str]) -> None:
        """Stop those of these members that cannot talk to changed ones, before any of them starts again."""
        members = [member for name in names if (member := self._node(name)) and member.is_up and self._together(member)]
        proc.send([member.supervisor for member in members if member.supervisor], signal.SIGTERM)
        for member in members:
            node.stop(self.demo, member.number)

    def _together(self, member: NodeState) -> str:
        """Say why this member cannot talk to members that have the wanted TLS, or return "" if it can."""
        has_expired = tls.has_expired(self.demo, member.tls)
        return together(member.tls.mode, self._tls.mode, has_expired=has_expired) if self._wanted else ""

    def _redis_tls(self) -> TlsUse:
        """Return the TLS mode and certificate that Redis needs at this point of the change."""
        mode = tls.redis_mode(self.demo, self._tls.mode)
        return self._tls if mode is self._tls.mode else replace(self.demo.redis_tls, mode=mode)

    def _keep(self, demo: DemoState) -> None:
        """Make this the current record, and save it if the change has been committed."""
        self.demo = demo
        if self._is_committed:
            state.save(demo)

    def _node(self, name: str) -> NodeState | None:
        """Return the demo's member of this name, or None if it has none."""
        return next((member for member in self.demo.nodes if member.number == NUMBERS.get(name)), None)

    def _add(self, number: int) -> NodeState:
        """Add a member to the record, with its old ports if it was removed earlier, and return it.

        The record is not saved here. The start that follows saves it, together with the member's setup.
        """
        demo = self.demo
        member = next((member for member in demo.removed if member.number == number), None)
        if member is None:
            amqp, management, distribution, http = free_ports(4, demo.ports())
            member = NodeState(number, amqp, management, distribution, http)
        nodes = tuple(sorted((*demo.nodes, member), key=lambda member: member.number))
        self.demo = replace(demo, nodes=nodes, removed=tuple(other for other in demo.removed if other != member))
        return member

    def _next_setup(self, member: NodeState) -> Setup:
        """Create the setup for a member's next start, and write its copies of the files, secrets and settings.

        A member that is leaving keeps the cluster size that it was started with. If no change is wanted, the new setup
        is a copy of the current one.
        """
        wanted = self._wanted
        setup = replace(setups.of_node(self.demo, member), revision=secrets.token_hex(4), unknown=())
        if wanted:
            size = wanted.size if member.number <= wanted.size else setup.size
            setup = Setup(setup.revision, size, str(wanted.scripts.directory), wanted.scripts.series, tls=self._tls)
            setup = replace(setup, quorum_vhosts=wanted.quorum_vhosts)
        files = wanted.files if wanted else setups.files_of(self.demo, member)
        secret_paths = {name: self.demo.secret_file(name, member) for name in state.SECRETS}
        own_secrets = {name: path.read_bytes() for name, path in secret_paths.items() if path.suffix == SECRET_SUFFIX}
        secret_copies = {
            f"{name}{SECRET_SUFFIX}": value for name, value in (self._secrets if wanted else own_secrets).items()
        }
        settings = wanted.settings if wanted else passed_on.read(self.demo.settings_directory(member))
        with_new_setup = setups.copied(self.demo, replace(member, setup=setup), {**files, **secret_copies}, self._owner)
        passed_on.write(self.demo.settings_directory(with_new_setup), settings, self._owner)
        return setup

    def _restart(self, number: int, setup: Setup) -> None:
        """Stop a member if it runs, and start it with this setup.

        The record is saved between the stop and the start, so it never describes another setup than the one that runs.
        """
        node.stop(self.demo, number)
        member = replace(self.demo.node(number), supervisor=None, setup=setup)
        log = self.demo.log_file(number)
        if setup.tls.mode is not TlsMode.OFF:
            member = tls.with_ports(self.demo, member)
        self._keep(self.demo.with_node(member))
        self._started[number] = log.stat().st_size if log.exists() else 0
        with suppress(NotRunning):  # if it exits at once, the next `observe` reports that as its failure
            self.demo = acts.start_supervisor(self.demo, number, self._owner)
        setups.prune(self.demo, member)

    def _deploy_tasks(self) -> None:
        """Start the services for tasks once the members serve. Those whose settings have changed are restarted."""
        demo = self.demo
        watch.await_members(demo, [member.number for member in demo.nodes], lambda _: None, acts.READY_SECONDS)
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
        """Describe the possible member of this name for the rollout.

        It counts as deployed if it runs or this command has started it. In the latter case, not running is a failure.
        """
        number = NUMBERS[name]
        member = self._node(name)
        is_wanted = number <= self._wanted.size if self._wanted else member is not None
        seat = Seat(name, f"{name}@localhost", is_wanted)
        runs = member is not None and member.is_up
        if member is None:
            return seat
        if not (runs or number in self._started):
            disk = disk_of(self.demo, member)
            return replace(seat, version=disk.marker.version if disk and disk.marker else None)
        setup = setups.of_node(self.demo, member)
        ports = {AMQP: member.amqp_port, AMQPS: None if setup.tls.mode is TlsMode.OFF else member.amqps_port}
        is_renewed = self._wanted is not None and setup.tls.mode is self._tls.mode and setup.tls != self._tls
        if self._wanted:
            lines = applications.differences(self.demo, member, self._wanted.settings, self._secrets)
            seat = replace(seat, applications=tuple(lines))
            before = setups.files_of(self.demo, member)[setups.PLUGINS]
            seat = replace(seat, plugins=plugin_change(before, self._wanted.files[setups.PLUGINS]))
        return replace(
            seat,
            deployed=True,
            runs=runs,
            revision=setup.revision,
            instance=f"{member.supervisor.pid}-{member.supervisor.start_ticks}" if member.supervisor else "",
            # A member cannot be rolled back to files that are unknown. Reporting no version prevents that,
            # because a rollout never rolls back to an unknown version.
            version=None if setup.unknown else self._scripts(setup).version,
            size=setup.size,
            differences=tuple(self._differences(member, setup, self._wanted)) if self._wanted else (),
            definitions=tuple(self._other_definitions(member, setup, self._wanted)) if self._wanted else (),
            secrets=(*rotation.changing(self.demo, member, self._secrets), *([CERTIFICATES] if is_renewed else [])),
            together=self._together(member),
            addresses={listener: f"{HOST}:{port}" for listener, port in ports.items() if port},
            failure="" if runs else watch.with_log(self.demo, number, watch.EXITED, self._started[number]),
        )

    def _differences(self, member: NodeState, setup: Setup, wanted: WantedDemo) -> list[str]:
        """Return a line for each difference that needs this member's restart, except size and definitions."""
        scripts_directory = self._scripts(setup).directory
        lines = [f"{name}: edited since the start" for name in setup.unknown]
        lines += state.release_differences(member)
        lines += [] if self._takes_renewal(member) else tls.differences(setup.tls, self._tls)
        lines += passed_on.differences(passed_on.read(self.demo.settings_directory(member)), wanted.settings)
        if scripts_directory != wanted.scripts.directory:
            lines.append(f"installation: {scripts_directory.parent} -> {wanted.scripts.directory.parent}")
        for name, content in setups.files_of(self.demo, member).items():
            if content != wanted.files[name] and name != setups.DEFINITIONS:
                lines += file_differences(name, content, wanted.files[name])
        changing = rotation.changing(self.demo, member, self._secrets)
        return lines + [f"secret {name}: changed" for name in changing if not is_application_variable(name)]

    def _other_definitions(self, member: NodeState, setup: Setup, wanted: WantedDemo) -> Iterator[str]:
        """Yield how the definitions and quorum vhosts that this member was started with differ from the wanted ones."""
        before = setups.files_of(self.demo, member)[setups.DEFINITIONS]
        after = wanted.files[setups.DEFINITIONS]
        if before != after:
            yield from file_differences(setups.DEFINITIONS, before, after)
        if setup.quorum_vhosts != wanted.quorum_vhosts:
            yield f"{QUORUM_VHOSTS.name}: {setup.quorum_vhosts or 'not set'} -> {wanted.quorum_vhosts or 'not set'}"

    def _credentials(self, seats: Sequence[Seat]) -> tuple[Credential, ...]:
        """Return the new secrets that still have to be installed on their servers."""
        is_due = {
            REDIS_PASS: "redis" in self._secrets and self.demo.redis.is_up,
            COOKIE: any(COOKIE in seat.secrets for seat in seats),
            POSTGRES_PASS: "scheduler" in self._secrets and "postgres" in self.demo.tasks,
        }
        return tuple(
            credential for name, credential in CREDENTIALS.items() if is_due[name] and name not in self._installed
        )

    def _proxy(self, wanted: WantedDemo, seats: Sequence[Seat]) -> list[Companion]:
        """Return a list with the proxy if it has to be started or restarted, and otherwise an empty one."""
        current_protocols = proxy.protocols(self.demo)
        # The members' ports change with their number, their TLS mode, or a plugin whose protocol the proxy carries.
        members_change = (
            wanted.size != len(self.demo.nodes)
            or any(member.tls.mode is not wanted.tls for member in self.demo.nodes)
            or any(
                plugin.runs(seat.plugins.enabled) != (plugin.name in current_protocols)
                for seat in seats
                if seat.differences and seat.plugins.enabled
                for plugin in haproxy.PLUGINS
            )
        )
        lines = proxy.differences(self.demo, members_change=members_change)
        return [Companion(proxy.NAME, lines)] if lines else []

    def _companions(self, wanted: WantedDemo) -> tuple[Companion, ...]:
        """Return the companions that have to be deployed or removed, apart from the proxy."""
        demo = self.demo
        stopped = [name for name in SERVICES if not getattr(demo, name).is_up]
        companions = [Companion(name, ("not running",), early=True) for name in stopped]
        if redis_changes := tls.differences(demo.redis_tls, self._redis_tls()):
            companions.append(
                Companion(REDIS_TLS, tuple(redis_changes), early=self._redis_tls().mode is not TlsMode.OFF)
            )
        # Redis closes its TLS port last, once no member uses it.
        elif redis_changes := tls.differences(demo.redis_tls, self._tls):
            companions.append(Companion(REDIS_TLS, tuple(redis_changes)))
        companions += renewal.companions(
            [f"rmq{member.number}" for member in demo.nodes if self._takes_renewal(member)]
        )
        if self._secrets:
            lines = [f"{name}: changed" for name in rotation.changing_in_postgres(demo, self._secrets)]
            companions.append(Companion(SECRETS, (*lines, "the files that applications read get the new values")))
        tasks_size = demo.tasks_size or len(demo.nodes)
        outdated = tasks.outdated(demo) if wanted.tasks else []
        if wanted.tasks and (missing := tasks.missing(demo)):
            companions.append(Companion(TASKS, (f"not running: {', '.join(missing)}",)))
        elif wanted.tasks and (tls_changes := tls.differences(demo.tasks_tls, self._tls)):
            # If TLS is turned off, these services have to leave the members' TLS ports before those close.
            is_early = wanted.tls is TlsMode.OFF and acts.is_running(demo)
            companions.append(Companion(TASKS, tuple(tls_changes), early=is_early))
        elif wanted.tasks and tasks_size != wanted.size:
            companions.append(Companion(TASKS, (f"servers of scheduler and workers: {tasks_size} -> {wanted.size}",)))
        elif outdated:
            companions.append(Companion(TASKS, tuple(outdated)))
        elif not wanted.tasks and any(service.is_up for service in demo.tasks.values()):
            companions.append(Companion(TASKS, ("no longer wanted",), wanted=False))
        return (*companions, *backups.companions(demo, wanted.backup_settings))


def disk_of(demo: DemoState, one: NodeState) -> Disk | None:
    """Read what is on the volume of the member `one`. Return None if that fails, which its supervisor reports."""
    try:
        return DataVolume(load(node.environment(demo, one), None)).read()
    except RmqclusterError:
        return None


def run(arguments: Sequence[str], environment: Mapping[str, str], directory: Path, seconds: float) -> Completed:
    """Run a command of this rmqcluster in `directory`, with `environment` and none of this process's variables.

    Raises PlatformUnavailable if it takes longer than `seconds`.
    """
    argv, base_environment = _command(arguments)
    result = programs.run(argv, seconds, env=base_environment | dict(environment), cwd=directory)
    if result.timed_out:
        raise PlatformUnavailable(f"rmqcluster {' '.join(arguments)} did not end within {seconds:g} s")
    return result


def _command(arguments: Sequence[str]) -> tuple[list[str], dict[str, str]]:
    """Return the command line and the minimal environment that run this rmqcluster with these arguments."""
    environment = {
        "PATH": services.SYSTEM_PATH,
        "LANG": "C.UTF-8",
        "PYTHONPATH": str(Path(rmqcluster.__file__).parent.parent),
    }
    return [sys.executable, "-m", "rmqcluster", *arguments], environment
