"""Shell completion of members, queues and virtual hosts. Give one of the public functions as `shell_complete=`.

Completion only reads, gives up after `SECONDS`, and offers nothing rather than print an error into the command line.
"""

import io
import os
import re
import threading
from collections.abc import Callable, Iterable
from contextlib import redirect_stderr, redirect_stdout, suppress
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, TypeVar, cast

import click

from rmqcluster.base.strict_json import parse_json
from rmqcluster.cli.named_cluster import named
from rmqcluster.cluster.control import members
from rmqcluster.cluster.control.names import resolve
from rmqcluster.cluster.status.format import short_name
from rmqcluster.errors import StoreUnavailable, WrongArgument
from rmqcluster.operate.queue_listing import list_queues
from rmqcluster.operate.targets.base import ClusterTarget
from rmqcluster.operate.targets.choice import Endpoint, Named, chosen
from rmqcluster.operate.targets.local import DemoTarget, LocalTarget
from rmqcluster.operate.targets.opening import open_target

if TYPE_CHECKING:  # it needs Docker's SDK, which the image does not have
    from rmqcluster.operate.targets.stack import StackTarget

T = TypeVar("T")
SECONDS = 2.0
SHELL_VARIABLE = "_RMQCLUSTER_COMPLETE"
_PLAIN_WORD = re.compile(r"[\w@%+=:,./-]+")


def member_names(context: click.Context, _parameter: click.Parameter, typed: str) -> list[str]:
    """Short names where they fit what is typed, because bash ends a word at the `@` of a full one."""
    nodes = _looked_up(context, _members)
    return _offers((_shortened(node, nodes) for node in nodes), typed) or _offers(nodes, typed)


def full_member_names(context: click.Context, _parameter: click.Parameter, typed: str) -> list[str]:
    """For a parameter that takes no short name."""
    return _offers(_looked_up(context, _members), typed)


def queue_names(context: click.Context, _parameter: click.Parameter, typed: str) -> list[str]:
    """Of the vhost in the command's parameter `vhost`, if that is given."""
    vhost = context.params.get("vhost")
    return _offers((name for its_vhost, name in _looked_up(context, _queues) if vhost in (None, its_vhost)), typed)


def vhost_names(context: click.Context, _parameter: click.Parameter, typed: str) -> list[str]:
    """Those that have a queue."""
    return _offers((vhost for vhost, _ in _looked_up(context, _queues)), typed)


def _offers(names: Iterable[str], typed: str) -> list[str]:
    return sorted({name for name in names if name.startswith(typed) and _is_safe(name)})


def _is_safe(name: str) -> bool:
    """Any client can name a queue. A leading dash would make it an option, and bash inserts it without quotes."""
    if os.environ.get(SHELL_VARIABLE, "").startswith("bash") and not _PLAIN_WORD.fullmatch(name):
        return False
    return name.isprintable() and not name.startswith("-")


def _shortened(node: str, nodes: list[str]) -> str:
    with suppress(WrongArgument):
        if resolve(short_name(node), nodes) == node:
            return short_name(node)
    return node


def _looked_up(context: click.Context, read: Callable[[ClusterTarget], list[T]]) -> list[T]:
    names: list[T] = []

    def look_up() -> None:
        # Whatever goes wrong, the command itself reports it once it is run.
        with suppress(Exception):
            choice = chosen(_named(context), Endpoint.REDIS, Path.cwd(), os.environ)
            with open_target(choice) as target:
                names.extend(read(target))

    thread = threading.Thread(target=look_up, name="completion", daemon=True)
    with redirect_stdout(io.StringIO()), redirect_stderr(io.StringIO()):
        thread.start()
        thread.join(SECONDS)
    return list(names)


def _named(context: click.Context) -> Named:
    """The groups `demo` and `swarm` name their cluster when they run, and completion runs nothing."""
    given, top = named(context), context
    while top.parent is not None and top.parent.parent is not None:
        top = top.parent
    return replace(given, demo=given.demo or top.info_name == "demo", swarm=given.swarm or top.info_name == "swarm")


def _members(target: ClusterTarget) -> list[str]:
    if isinstance(target, DemoTarget):
        return list(target.session.brokers)
    if isinstance(target, LocalTarget):
        return list(members.known(target.session.store.snapshot()))
    from rmqcluster.deploy.swarm.facts import MEMBERS

    inside = cast("StackTarget", target).inside
    return [f"rabbit@{service}" for service in inside.engine.services(inside.stack) if service in MEMBERS]


def _queues(target: ClusterTarget) -> list[tuple[str, str]]:
    """Vhost and name."""
    if not isinstance(target, LocalTarget):
        return _stack_queues(cast("StackTarget", target))
    try:
        view = target.session.store.snapshot()
    except StoreUnavailable:
        view = None  # the brokers can tell without it
    return [(queue.vhost, queue.name) for queue in list_queues(target.session, view).queues]


def _stack_queues(target: "StackTarget") -> list[tuple[str, str]]:
    """Only a member on this host is asked: a one-shot container would start too late, and be left."""
    from rmqcluster.deploy.swarm.engine import containers
    from rmqcluster.deploy.swarm.facts import MEMBERS

    engine = target.inside.engine
    for service in MEMBERS:
        if container := containers.local(engine, target.stack, service):
            answer = containers.run(engine, container, ["rmqcluster", "queues", "--json"], SECONDS)
            return [(str(queue["vhost"]), str(queue["name"])) for queue in parse_json(answer.out)]
    return []
