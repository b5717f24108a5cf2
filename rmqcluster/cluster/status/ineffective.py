"""The status check for actions that report success and have no effect (`cluster/core/backoff.py`)."""

from collections.abc import Iterator

from rmqcluster.base.commands import Advice, Command
from rmqcluster.base.steps import steps
from rmqcluster.cluster.core.backoff import PAUSE_SECONDS_MAX
from rmqcluster.cluster.status.picture import Note, Picture


def notes(picture: Picture) -> Iterator[Note]:
    """Report each action that a member repeats in vain. Another version, and so a restart, may be the fix."""
    for member in picture.members:
        announced = picture.said(member.node)
        for action in announced.ineffective if announced is not None else ():
            yield Note(
                f"{member.node}: {action}",
                f"{member.node} repeats it with growing pauses, of up to {PAUSE_SECONDS_MAX / 60:.0f} minutes",
                advice(member.node),
                restarts_fix=True,
                essential=True,
            )


def advice(node: str) -> Advice:
    """Say what to do about an action of `node` that has no effect."""
    return steps(
        Advice("look for what undoes or blocks it: ", Command(f"logs {node}")),
        "if it began with a new version of RabbitMQ, check that this release supports it: see docs/versions.md",
    )
