"""What the demo's basic commands do: create it, start or kill a member, stop it, and remove it.

Only one command may change a demo at a time, which callers ensure with `exclusive`. `link` is the demo's directory as
the user named it, which may be a symbolic link. `say` prints progress.
"""

import fcntl
import os
import secrets
import signal
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

from rmqcluster.base import atomic
from rmqcluster.base.commands import DEMO, DemoCommand
from rmqcluster.base.config.settings import TlsMode
from rmqcluster.base.config.table import SCHEDULER_ADDRESS, WORKER_DRAIN
from rmqcluster.base.retry import Retry, changes
from rmqcluster.base.text import Say
from rmqcluster.broker.definitions.translation import OLDEST as OLDEST_FOR_QUORUM
from rmqcluster.broker.node.unclean_stop import UncleanMark, killed_in_words
from rmqcluster.broker.version import Scripts, find_scripts
from rmqcluster.cluster.core.versions import is_older, turned_off
from rmqcluster.deploy.backups.cluster_files import ENV, ClusterFiles
from rmqcluster.deploy.backups.keys import BackupKeys, ensure_keys
from rmqcluster.deploy.demo import (
    backups,
    layout,
    node,
    passed_on,
    proc,
    proxy,
    rabbitmq,
    services,
    setups,
    state,
    tasks,
    tls,
    version_naming,
    watch,
)
from rmqcluster.deploy.demo.layout import Owner
from rmqcluster.deploy.demo.state import DemoState, NodeState, ServiceState
from rmqcluster.deploy.demo.tcp_ports import free_ports
from rmqcluster.deploy.rollout import named_version
from rmqcluster.errors import Busy, CommandFailed, OperationRefused, WrongArgument

DEFAULT_SIZE = 3
READY_SECONDS = 180.0  # how long members may take to come up
STOP_SECONDS = 8.0
LOSS_SECONDS = 20.0  # how long `kill` waits for the other members to notice
# How long to wait for a member that is held. It is short, because that member may need another one, which cannot
# be started while this command holds the lock.
HELD_SECONDS = 10.0
SavedDemo = tuple[ClusterFiles, BackupKeys]  # another demo's files, and the keys of its points


@contextmanager
def exclusive(link: Path) -> Iterator[None]:
    """Hold the lock for changing this demo. Raises Busy if another command holds it.

    The lock is on the parent directory, so demos in the same directory share it.
    """
    parent = link.absolute().parent
    parent.mkdir(parents=True, exist_ok=True)
    with atomic.opened(parent) as descriptor:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise Busy(f"another demo command is running in {parent}: try again when it has finished") from None
        yield


def node_number(text: str) -> int:
    """Parse a member's number from `2`, `rmq2` or `rmq2@localhost`. Raises WrongArgument for anything else."""
    digits = text.strip().removesuffix("@localhost").removeprefix("rmq")
    if digits.isascii() and digits.isdigit() and len(digits) < 4:
        return int(digits)
    problem = f'"{text}" is not a node number' if text.strip() else "no node was named"
    raise WrongArgument(f"{problem}: give a member's number, such as 2")


def is_there(link: Path) -> bool:
    """Tell whether this directory holds a demo, whether or not it runs."""
    return (link / layout.STATE_FILE).exists()


def up(
    link: Path,
    size: int | None,
    say: Say,
    *,
    with_tasks: bool = False,
    choice: str | None = None,
    mode: TlsMode = TlsMode.OFF,
    quorum_vhosts: str | None = None,
    settings: passed_on.Values | None = None,
    backup_settings: backups.Values | None = None,
    saved: SavedDemo | None = None,
) -> DemoState:
    """Create and start a new demo, and wait until all members serve.

    Then start the proxy if HAProxy is installed, and `with_tasks` also PostgreSQL, the scheduler and the workers.
    The backup service comes last, if `backup_settings` ask for it.
    `choice` selects the RabbitMQ as in `rabbitmq.choose`, and None means the installed one. Without `quorum_vhosts`,
    quorum is the default type in all virtual hosts, unless that RabbitMQ is too old for it.

    Raises NotRunning, naming what did not come up. Raises OperationRefused for a RabbitMQ that lacks protections and
    was not named, and if `link` exists: to change an existing demo, callers use a rollout (`change.py`).
    """
    owner = layout.find_owner()
    scripts = rabbitmq.choose(choice or rabbitmq.SYSTEM, say)
    if refusal := named_version.refusal(scripts.version, version_naming.advice(scripts, choice, settings or {})):
        raise OperationRefused(f"refused, nothing was changed: {refusal}")
    demo = create(link, size or DEFAULT_SIZE, owner, {}, scripts)
    first_settings = _adopt_files(demo, saved, owner) if saved else passed_on.OF_NEW_DEMO
    if quorum_vhosts is None:
        is_too_old = scripts.version is not None and is_older(scripts.version, OLDEST_FOR_QUORUM)
        quorum_vhosts = "" if is_too_old else "all"
    demo = setups.pinned(replace(demo, quorum_vhosts=quorum_vhosts), owner)
    for holder in (None, *demo.nodes):  # None stands for the demo's wanted settings
        passed_on.write(demo.settings_directory(holder), {**first_settings, **(settings or {})}, owner)
    backups.store(demo, backup_settings or {})
    demo = tls.from_the_start(demo, mode, owner)
    say(f"a new demo of {demo.size} nodes in {demo.directory}, with {scripts}")
    if warning := turned_off(scripts.version):
        say(f"warning: {warning}")
    demo = start_missing(demo, owner, say)
    watch.await_members(demo, [member.number for member in demo.nodes], say, READY_SECONDS)
    if proxy.is_installed():
        demo = proxy.start(demo, owner)
    if with_tasks:
        demo = tasks.start(demo, owner, say)
    return backups.start(demo) if backups.companions(demo, backups.stored(demo)) else demo


def _adopt_files(demo: DemoState, saved: SavedDemo, owner: Owner) -> passed_on.Values:
    """Give a demo that has never run the secrets, certificates and files of another, and return that one's settings."""
    files, keys = saved
    for name, file in files.files.items():
        if name != ENV:
            path = demo.directory / name
            if not path.parent.exists():
                layout.make_directory(path.parent, owner, 0o755 if path.parent.name == "tls" else 0o700)
            layout.write(path, file.content, owner, 0o644 if file.is_public else 0o600)
    ensure_keys(demo.directory, keys)
    services.write_redis_configuration(demo, demo.secret_file("redis").read_text().strip(), owner)
    return passed_on.read(demo.settings_directory())


def is_running(demo: DemoState) -> bool:
    """Tell whether Redis, epmd and every member's supervisor run. They need not be healthy."""
    return demo.redis.is_up and demo.epmd.is_up and all(member.is_up for member in demo.nodes)


def create(
    link: Path, size: int, owner: Owner, settings: Mapping[str, str], scripts: Scripts | None = None
) -> DemoState:
    """Create a new demo's directory, with its ports, secrets and default files, without starting anything."""
    scripts = scripts or find_scripts(os.environ)
    rabbitmq.check_readable(scripts, owner)
    services.find_program(services.REDIS, services.REDIS)
    shipped = {name: layout.shipped(name) for name in ("rabbitmq.conf", "definitions.json")}
    shipped[setups.PLUGINS] = setups.DEFAULT_PLUGINS
    directory = layout.create(link, owner)
    ports = iter(free_ports(3 + 4 * size))
    demo = DemoState(
        id=secrets.token_hex(8),
        directory=directory,
        size=size,
        nodes=tuple(NodeState(i + 1, next(ports), next(ports), next(ports), next(ports)) for i in range(size)),
        redis=ServiceState(next(ports)),
        epmd=ServiceState(next(ports)),
        settings={SCHEDULER_ADDRESS.name: f"{state.HOST}:{next(ports)}", **state.OWN_VHOST, **settings},
        rabbitmq_directory=str(scripts.directory),
        rabbitmq_series=scripts.series,
    )
    state.save(demo)
    layout.make_directory(directory / "secrets", owner, 0o700)
    for name in state.SECRETS:
        layout.write(demo.secret_file(name), secrets.token_urlsafe(24) + "\n", owner, 0o600)
    for name, text in shipped.items():
        layout.write(directory / name, text, owner)
    services.write_redis_configuration(demo, demo.secret_file("redis").read_text().strip(), owner)
    return demo


def start_services(demo: DemoState, owner: Owner, say: Say) -> DemoState:
    """Start Redis and epmd unless they run."""
    if not demo.redis.is_up:
        demo = services.start_redis(demo, owner)
        state.save(demo)
        say(f"Redis on port {services.redis_port(demo)}")
    if not demo.epmd.is_up:
        demo = services.start_epmd(demo, owner)
        state.save(demo)
    return demo


def start_missing(demo: DemoState, owner: Owner, say: Say) -> DemoState:
    """Start Redis, epmd and the supervisors that do not run. This does not wait for the members to come up."""
    demo = start_services(demo, owner, say)
    for member in demo.nodes:
        if not member.is_up:
            demo = start_supervisor(demo, member.number, owner)
            plain_ports = f"AMQP {member.amqp_port}, management {member.management_port}"
            tls_ports = f"AMQPS {member.amqps_port}, management {member.management_tls_port}"
            say(f"{member.name} started: {plain_ports if member.tls.mode is TlsMode.OFF else tls_ports}")
    return demo


def start_supervisor(demo: DemoState, number: int, owner: Owner, extra: Mapping[str, str] | None = None) -> DemoState:
    """Start a member's supervisor with the `extra` environment variables, and save the record."""
    demo = node.start(demo, number, owner, dict(extra or {}))
    state.save(demo)
    return demo


def start_or_await(link: Path, number: int, say: Say) -> DemoState:
    """Take the lock and `start` a member, or wait for the member if another command starts it.

    A change that holds the lock either starts a missing member itself or ends, so this waits for one of the two. Raises
    Busy if neither happens within `READY_SECONDS`.
    """
    say_once = changes(say)

    def attempt() -> DemoState:
        try:
            with exclusive(link):
                return start(link, number, say)
        except Busy:
            demo = state.load(link)
            if not demo.node(number).is_up:
                say_once("waiting for the demo command that is running")
                raise
        watch.await_members(demo, [number], say, READY_SECONDS, held_seconds=HELD_SECONDS)
        return demo

    return Retry(READY_SECONDS, watch.LOGIN_POLL_SECONDS, (Busy,)).call(attempt)


def start(link: Path, number: int, say: Say) -> DemoState:
    """Start a killed member as it was, and wait until it is back.

    Raises OperationRefused if it already runs, or if Redis or epmd does not.
    """
    demo = state.load(link)
    member = demo.node(number)
    if member.is_up:
        raise OperationRefused(
            f"{member.name} is already running (supervisor pid {member.supervisor and member.supervisor.pid})"
        )
    if not demo.redis.is_up or not demo.epmd.is_up:
        raise OperationRefused(f"the demo's Redis or epmd does not run. To start what is missing, type: {DEMO}")
    if edited_files := setups.edited(demo, member):
        say(f"{member.name} starts as it was. To roll out the edits of {', '.join(edited_files)}, type: {DEMO}")
    demo = start_supervisor(demo, number, layout.find_owner())
    watch.await_members(demo, [number], say, READY_SECONDS, held_seconds=HELD_SECONDS)
    return demo


def kill(link: Path, number: int, say: Say) -> DemoState:
    """Kill a member's supervisor and broker with SIGKILL.

    If other members run, wait up to `LOSS_SECONDS` for one of them to notice, and only say so if none does. Raises
    OperationRefused if none of the member's processes runs, and CommandFailed if one of them survives.
    """
    demo = state.load(link)
    member = demo.node(number)
    if not node.processes(demo, number):
        start_command = DemoCommand(f"start {number}")
        raise OperationRefused(f"{member.name} does not run: nothing to kill. Type: {start_command}")
    survivors = node.kill(demo, number)
    if survivors:
        raise CommandFailed(
            f"{member.name}: still there after SIGKILL: pids {', '.join(str(process.pid) for process in survivors)}"
        )
    demo = demo.with_node(replace(member, supervisor=None))
    state.save(demo)
    say(f"{member.name}: supervisor and broker killed")
    others = [other for other in demo.nodes if other.is_up]
    if others:
        say("waiting until the others have noticed (its heartbeat has to expire first)")
        if not watch.await_loss(demo, number, LOSS_SECONDS):
            say(f"the others have not reported it lost within {LOSS_SECONDS:.0f} s; see: {DemoCommand('status')}")
    return demo


def down(link: Path, say: Say) -> None:
    """Stop everything, by force if needed, and delete the demo's directory. Raises OperationRefused without a demo."""
    demo = state.load(link)
    # Let the workers drain only if the user has set a time for that. The default is within the time that
    # `stop_everything` gives them anyway.
    if WORKER_DRAIN.name in demo.worker_settings:
        tasks.stop_workers(demo, say)
    stop_everything(demo, say)
    layout.remove(link)


def stop(link: Path, say: Say) -> None:
    """Stop everything but keep the data, so that `up` can start it again. Raises OperationRefused without a demo."""
    demo = state.load(link)
    backups.stop(demo)  # first, so that the last point does not lack the task database
    tasks.stop(demo, say)
    running_members = [member for member in demo.nodes if member.is_up]
    stop_everything(demo, say, node.STOP_SECONDS)
    for member in running_members:
        if UncleanMark(demo.node_directory(member.number) / "mnesia", member.name).is_set():
            say(killed_in_words(member.name))


def stop_everything(demo: DemoState, say: Say, member_seconds: float = STOP_SECONDS + 4) -> None:
    """End all of the demo's processes. Raises CommandFailed if one survives SIGKILL.

    The backup service and those for tasks stop first, and then the supervisors, which shut their brokers down. What is
    left of the members follows, then the proxy, and finally epmd and Redis. The default for `member_seconds` suits a
    demo whose data is about to be deleted.
    """
    backups.stop(demo)
    proc.end(tasks.development_workers(demo) + tasks.processes(demo), term_seconds=STOP_SECONDS)
    supervisors = [member.supervisor for member in demo.nodes if member.supervisor is not None and member.is_up]
    proc.send(supervisors, signal.SIGTERM)
    proc.send(supervisors, signal.SIGCONT)  # a suspended process handles SIGTERM only once it continues
    overdue = proc.wait_gone(supervisors, member_seconds)
    if overdue:
        say(f"{len(overdue)} supervisors did not stop in time and are killed")
    proc.end(overdue, term_seconds=0)
    proc.end(proc.marked(demo.marker() + "node"), term_seconds=1)
    proxy.stop(demo)
    proc.end(services.processes(demo), term_seconds=3)
    survivors = proc.marked(demo.marker()) + services.processes(demo)
    if survivors:
        raise CommandFailed(f"still there after SIGKILL: pids {', '.join(str(process.pid) for process in survivors)}")
