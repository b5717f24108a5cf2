"""The state of a migration from another broker, as a queue inspection finds it, and its notes in `status`. Pure.

During a migration, the lease holder runs a *forwarder*: a process that moves messages from the source broker to this
cluster.
"""

from collections.abc import Iterator
from dataclasses import dataclass

from rmqcluster.base.commands import MIGRATE, Advice, Command
from rmqcluster.cluster.core.remarks import NoteKind, QueueNote

SILENT_SECONDS = 45.0  # the forwarder reports every 10 s, and a new lease holder has to start a forwarder first
_TROUBLES_SHOWN = 3
_TROUBLE_CHARACTERS = 240


@dataclass(frozen=True, slots=True)
class MigrationFacts:
    """A migration that is under way, and what its forwarder last reported."""

    source: str  # the host of the source broker's management API
    vhosts: tuple[str, ...]  # empty while a command begins or ends the migration
    forwarded: int = 0  # the number of messages
    troubles: tuple[str, ...] = ()
    silent_seconds: float = 0.0  # the time since the forwarder's last report


def notes(migration: MigrationFacts | None) -> Iterator[QueueNote]:
    """Yield a note about the migration's progress, and notes about the first few things that hinder forwarding."""
    if migration is None:
        return
    subject = f"migration from {migration.source}"
    if not migration.vhosts:
        advice = Advice("if its command was interrupted, repeat that, or end it: ", Command("migrate --abort"))
        yield QueueNote(f"{subject}: nothing is forwarded", advice, NoteKind.MIGRATING)
        return
    vhosts = migration.vhosts[0] if len(migration.vhosts) == 1 else f"{len(migration.vhosts)} vhosts"
    text = f"{subject} under way: {vhosts}, {migration.forwarded} messages forwarded"
    yield QueueNote(text, Advice("see what remains: ", MIGRATE), NoteKind.MIGRATING)
    if migration.silent_seconds > SILENT_SECONDS:
        text = f"{subject}: link DOWN, the forwarder does not report; messages wait at the source"
        advice = Advice("the lease holder starts it again if it exits; see why it fails: ", Command("logs"))
        yield QueueNote(text, advice, NoteKind.LINK_DOWN)
        return
    for trouble in migration.troubles[:_TROUBLES_SHOWN]:
        text = f"{subject}: link DOWN, {trouble[:_TROUBLE_CHARACTERS]}"
        yield QueueNote(text, "forwarding resumes by itself once that is fixed", NoteKind.LINK_DOWN)
