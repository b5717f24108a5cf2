"""The commands of the demo: up, start, kill, down. One at a time per directory."""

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
from rmqcluster.broker.version import Scripts, find_scripts
from rmqcluster.deploy.demo import (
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
    watch,
)
from rmqcluster.deploy.demo.layout import Owner
from rmqcluster.deploy.demo.state import DemoState, NodeState, ServiceState
from rmqcluster.deploy.demo.tcp_ports import free_ports
from rmqcluster.errors import Busy, CommandFailed, OperationRefused, WrongArgument

DEFAULT_SIZE = 3
READY_SECONDS = 180.0
STOP_SECONDS = 8.0
LOSS_SECONDS = 20.0
HELD_SECONDS = 10.0  # a held member may need another one, which cannot be started while this command waits


@contextmanager
def exclusive(link: Path) -> Iterator[None]:
    """Held while the demo of this directory is changed. Raises Busy when another command does."""
    parent = link.absolute().parent
    parent.mkdir(parents=True, exist_ok=True)
    try:
        with atomic.opened(parent) as descriptor:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            yield
    except BlockingIOError:
        raise Busy(f"another demo command is running in {parent}: try again when it has finished") from None


def node_number(text: str) -> int:
    """`2`, `rmq2` and `rmq2@localhost` name node 2. Raises WrongArgument."""
    plain = text.strip().removesuffix("@localhost").removeprefix("rmq")
    if plain.isascii() and plain.isdigit() and len(plain) < 4:
        return int(plain)
    given = f'"{text}" is not a node number' if text.strip() else "no node was named"
    raise WrongArgument(f"{given}: give a member's number, such as 2")


def is_there(link: Path) -> bool:
    return (link / layout.STATE_FILE).exists()


def up(
    link: Path,
    size: int | None,
    say: Say,
    *,
    with_tasks: bool = False,
    choice: str | None = None,
    mode: TlsMode = TlsMode.OFF,
    quorum_vhosts: str = "",
    settings: passed_on.Values | None = None,
) -> DemoState:
    """Form a new demo; returns when all members are there. Raises NotRunning naming what did not come up.

    `choice` is that of `rabbitmq.choose`; None means the installed one. An existing demo is changed by a rollout.
    """
    owner, scripts = layout.find_owner(), rabbitmq.choose(choice or rabbitmq.SYSTEM, say)
    demo = create(link, size or DEFAULT_SIZE, owner, {}, scripts)
    demo = setups.pinned(replace(demo, quorum_vhosts=quorum_vhosts), owner)
    for holder in (None, *demo.nodes):
        passed_on.write(demo.settings_directory(holder), {**passed_on.OF_NEW_DEMO, **(settings or {})}, owner)
    demo = tls.from_the_start(demo, mode, owner)
    say(f"a new demo of {demo.size} nodes in {demo.directory}, with {scripts}")
    demo = start_missing(demo, owner, say)
    watch.await_members(demo, [one.number for one in demo.nodes], say, READY_SECONDS)
    if proxy.is_installed():
        demo = proxy.start(demo, owner)
    return tasks.start(demo, owner, say) if with_tasks else demo


def is_running(demo: DemoState) -> bool:
    """Do all its processes run? Says nothing about their health."""
    return demo.redis.is_up and demo.epmd.is_up and all(one.is_up for one in demo.nodes)


def create(
    link: Path, size: int, owner: Owner, settings: Mapping[str, str], scripts: Scripts | None = None
) -> DemoState:
    """Lay out the directory of a new demo: ports, secrets, copies of the shipped files. Nothing is started."""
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
    """Start Redis, epmd and the supervisors that do not run, all supervisors at once."""
    demo = start_services(demo, owner, say)
    for one in demo.nodes:
        if not one.is_up:
            demo = start_supervisor(demo, one.number, owner)
            plain = f"AMQP {one.amqp_port}, management {one.management_port}"
            encrypted = f"AMQPS {one.amqps_port}, management {one.management_tls_port}"
            say(f"{one.name} started: {plain if one.tls.mode is TlsMode.OFF else encrypted}")
    return demo


def start_supervisor(demo: DemoState, number: int, owner: Owner, extra: Mapping[str, str] | None = None) -> DemoState:
    demo = node.start(demo, number, owner, dict(extra or {}))
    state.save(demo)
    return demo


def start_or_await(link: Path, number: int, say: Say) -> DemoState:
    """`start` under the lock. A change that holds the lock starts a missing member itself, or ends: wait for either."""
    tell = changes(say)

    def attempt() -> DemoState:
        try:
            with exclusive(link):
                return start(link, number, say)
        except Busy:
            demo = state.load(link)
            if not demo.node(number).is_up:
                tell("waiting for the demo command that is running")
                raise
        watch.await_members(demo, [number], say, READY_SECONDS, held_seconds=HELD_SECONDS)
        return demo

    return Retry(READY_SECONDS, watch.LOGIN_POLL_SECONDS, (Busy,)).call(attempt)


def start(link: Path, number: int, say: Say) -> DemoState:
    """Start a killed node as it was, and wait until it is back. Raises OperationRefused when it runs."""
    demo = state.load(link)
    one = demo.node(number)
    if one.is_up:
        raise OperationRefused(
            f"{one.name} is already running (supervisor pid {one.supervisor and one.supervisor.pid})"
        )
    if not demo.redis.is_up or not demo.epmd.is_up:
        raise OperationRefused(f"the demo's Redis or epmd does not run. To start what is missing, type: {DEMO}")
    if edited := setups.edited(demo, one):
        say(f"{one.name} starts as it was. To roll out the edits of {', '.join(edited)}, type: {DEMO}")
    demo = start_supervisor(demo, number, layout.find_owner())
    watch.await_members(demo, [number], say, READY_SECONDS, held_seconds=HELD_SECONDS)
    return demo


def kill(link: Path, number: int, say: Say) -> DemoState:
    """SIGKILL a node's supervisor and broker, and wait until a surviving member has noticed.

    Raises OperationRefused when nothing of it runs.
    """
    demo = state.load(link)
    one = demo.node(number)
    if not node.processes(demo, number):
        start = DemoCommand(f"start {number}")
        raise OperationRefused(f"{one.name} does not run: nothing to kill. Type: {start}")
    left = node.kill(demo, number)
    if left:
        raise CommandFailed(f"{one.name}: still there after SIGKILL: pids {', '.join(str(p.pid) for p in left)}")
    demo = demo.with_node(replace(one, supervisor=None))
    state.save(demo)
    say(f"{one.name}: supervisor and broker killed")
    others = [other for other in demo.nodes if other.is_up]
    if others:
        say("waiting until the others have noticed (its heartbeat has to expire first)")
        if not watch.await_loss(demo, number, LOSS_SECONDS):
            say(f"the others have not reported it lost within {LOSS_SECONDS:.0f} s; see: {DemoCommand('status')}")
    return demo


def down(link: Path, say: Say) -> None:
    """Stop everything cleanly, by force if needed, and remove the data. Raises OperationRefused without a demo."""
    demo = state.load(link)
    if WORKER_DRAIN.name in demo.worker_settings:  # the default is no longer than what all processes get
        tasks.stop_workers(demo, say)
    stop_everything(demo, say)
    layout.remove(link)


def stop(link: Path, say: Say) -> None:
    """Stop everything and keep the data, with which `up` starts again. Raises OperationRefused without a demo."""
    demo = state.load(link)
    tasks.stop(demo, say)
    stop_everything(demo, say)


def stop_everything(demo: DemoState, say: Say) -> None:
    """Supervisors first (they shut their brokers down), then leftover processes, epmd, Redis."""
    proc.end(tasks.development_workers(demo) + tasks.processes(demo), term_seconds=STOP_SECONDS)
    supervisors = [one.supervisor for one in demo.nodes if one.supervisor is not None and one.is_up]
    proc.send(supervisors, signal.SIGTERM)
    proc.send(supervisors, signal.SIGCONT)  # paused ones have to receive SIGTERM
    late = proc.wait_gone(supervisors, STOP_SECONDS + 4)
    if late:
        say(f"{len(late)} supervisors did not stop in time and are killed")
    proc.end(late, term_seconds=0)
    proc.end(proc.marked(demo.marker() + "node"), term_seconds=1)
    proxy.stop(demo)
    proc.end(services.processes(demo), term_seconds=3)
    left = proc.marked(demo.marker()) + services.processes(demo)
    if left:
        raise CommandFailed(f"still there after SIGKILL: pids {', '.join(str(process.pid) for process in left)}")
