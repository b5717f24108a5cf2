"""Shell completion of members, queues and virtual hosts. Give one of the public functions as `shell_complete=`.

Completion only reads, gives up after `SECONDS`, and offers nothing rather than print an error into the command line.
"""

import io
import os
import re
import threading
from collections.abc import Callable, Iterable
from contextlib import redirect_stderr, redirect_stdout, suppress
from pathlib import Path
from typing import TYPE_CHECKING, TypeVar

import click

from rmqcluster.cli.named_cluster import named
from rmqcluster.cli.session import deployment_of
from rmqcluster.cluster.control.names import resolve
from rmqcluster.cluster.status.format import short_name
from rmqcluster.errors import RmqclusterError, WrongArgument
from rmqcluster.operate.targets.choice import Endpoint, chosen
from rmqcluster.operate.targets.opening import open_target

if TYPE_CHECKING:
    from rmqcluster.cli.deployment import AnyDeployment

T = TypeVar("T")
SECONDS = 2.0
SHELL_VARIABLE = "_RMQCLUSTER_COMPLETE"
_PLAIN_WORD = re.compile(r"[\w@%+=:,./-]+")


def member_names(context: click.Context, _parameter: click.Parameter, typed: str) -> list[str]:
    """Return the members' names that begin with `typed`.

    Short names are preferred to full node names, because bash ends a word at the `@` of a full name.
    """
    nodes = _looked_up(context, lambda cluster: cluster.member_names())
    return _offers((_shortened(node, nodes) for node in nodes), typed) or _offers(nodes, typed)


def full_member_names(context: click.Context, _parameter: click.Parameter, typed: str) -> list[str]:
    """Return the full node names that begin with `typed`, for a parameter that accepts no short name."""
    return _offers(_looked_up(context, lambda cluster: cluster.member_names()), typed)


def queue_names(context: click.Context, _parameter: click.Parameter, typed: str) -> list[str]:
    """Return the queue names that begin with `typed`. If the command was given a `vhost`, only that is searched."""
    vhost = context.params.get("vhost")
    return _offers(
        (
            name
            for queue_vhost, name in _looked_up(context, lambda cluster: cluster.queue_names())
            if vhost in (None, queue_vhost)
        ),
        typed,
    )


def vhost_names(context: click.Context, _parameter: click.Parameter, typed: str) -> list[str]:
    """Return the virtual hosts that begin with `typed`. Only those that have a queue are known."""
    return _offers((vhost for vhost, _ in _looked_up(context, lambda cluster: cluster.queue_names())), typed)


def _offers(names: Iterable[str], typed: str) -> list[str]:
    """Return the names that begin with `typed` and are safe to insert, sorted and without duplicates."""
    return sorted({name for name in names if name.startswith(typed) and _is_safe(name)})


def _is_safe(name: str) -> bool:
    """Tell whether a name can safely be inserted into the command line.

    Names are not trusted, because any client can name a queue. A leading dash would turn the name into an option, and
    bash inserts a name without quoting it.
    """
    if os.environ.get(SHELL_VARIABLE, "").startswith("bash") and not _PLAIN_WORD.fullmatch(name):
        return False
    return name.isprintable() and not name.startswith("-")


def _shortened(node: str, nodes: list[str]) -> str:
    """Return the node's short name if that identifies it among `nodes`, and otherwise its full name."""
    with suppress(WrongArgument):
        if resolve(short_name(node), nodes) == node:
            return short_name(node)
    return node


def _looked_up(context: click.Context, read: Callable[["AnyDeployment"], list[T]]) -> list[T]:
    """Call `read` on the cluster that the command line names, with all output suppressed, and return its result.

    The result is empty if that fails, or takes longer than `SECONDS`.
    """
    names: list[T] = []
    try:
        deployment = deployment_of(open_target(chosen(named(context), Endpoint.REDIS, Path.cwd(), os.environ)))
    except RmqclusterError:  # Whatever goes wrong, here or below, the command itself reports it once it is run.
        return names

    def look_up() -> None:
        with suppress(Exception), deployment.target:
            names.extend(read(deployment))

    thread = threading.Thread(target=look_up, name="completion", daemon=True)
    with redirect_stdout(io.StringIO()), redirect_stderr(io.StringIO()):
        thread.start()
        thread.join(SECONDS)
    return list(names)
