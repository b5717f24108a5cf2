"""Questions before a change. Each names the cluster, so that a yes cannot be meant for another."""

from collections.abc import Callable

import click

from rmqcluster.base.text import printable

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


def _with_cluster(question: str) -> str:
    context = click.get_current_context(silent=True)
    name = context and context.meta.get(_CLUSTER_KEY)
    return f"Cluster: {printable(name())}. {question}" if name else question
