"""Questions before a change. Each names the cluster, so that a yes cannot be meant for another."""

import os
from collections.abc import Callable
from typing import TYPE_CHECKING

import click

from rmqcluster.core.hosts import STACK_VARIABLE
from rmqcluster.demo.layout import default_directory
from rmqcluster.text import printable

if TYPE_CHECKING:
    from rmqcluster.operate.session import Session

_CLUSTER_KEY = "rmqcluster.cluster"


def confirm(question: str, *, abort: bool = True, err: bool = False) -> bool:
    """With `abort`, raises click.Abort for anything but yes."""
    return click.confirm(_with_cluster(question), abort=abort, err=err)


def prompt(question: str, *, default: str | None = None, err: bool = False) -> str:
    return str(click.prompt(_with_cluster(question), default=default, show_default=False, err=err))


def name_cluster(name: Callable[[], str]) -> None:
    """For the rest of this command. `name` is called only for a question, as it may have to read settings."""
    if context := click.get_current_context(silent=True):
        context.meta[_CLUSTER_KEY] = name


def demo_name() -> str:
    return f"the demo in {default_directory().absolute()}"


def session_name(session: "Session", of_settings: Callable[[], str] | None = None) -> str:
    """`of_settings` describes a cluster that is known only by its settings; by default, its Redis does."""
    if session.demo:
        return demo_name()
    if stack := os.environ.get(STACK_VARIABLE):
        return f"stack {stack}"
    if of_settings:
        return of_settings()
    return f"the one with the prefix {session.settings.prefix} in Redis at {session.settings.redis.address}"


def _with_cluster(question: str) -> str:
    context = click.get_current_context(silent=True)
    name = context and context.meta.get(_CLUSTER_KEY)
    return f"Cluster: {printable(name())}. {question}" if name else question
