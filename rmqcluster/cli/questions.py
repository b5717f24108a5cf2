"""Asks the operator before a change.

Once `name_cluster` has been called, each question names the cluster, so that nobody agrees while thinking of another
one.
"""

from collections.abc import Callable

import click

from rmqcluster.base.text import printable

_CLUSTER_KEY = "rmqcluster.cluster"


def confirm(question: str, *, abort: bool = True, err: bool = False) -> bool:
    """Ask a yes-or-no question, and tell whether the answer is yes.

    With `abort`, a no raises click.Abort instead. With `err`, the question goes to standard error.
    """
    return click.confirm(_with_cluster(question), abort=abort, err=err)


def prompt(question: str, *, default: str | None = None, err: bool = False) -> str:
    """Ask for a line of text, and return it."""
    return str(click.prompt(_with_cluster(question), default=default, show_default=False, err=err))


def name_cluster(name: Callable[[], str]) -> None:
    """Set the cluster's name for all further questions of this command.

    `name` is called only when a question is asked, because it may have to read the settings.
    """
    if context := click.get_current_context(silent=True):
        context.meta[_CLUSTER_KEY] = name


def _with_cluster(question: str) -> str:
    context = click.get_current_context(silent=True)
    get_name = context and context.meta.get(_CLUSTER_KEY)
    return f"Cluster: {printable(get_name())}. {question}" if get_name else question
