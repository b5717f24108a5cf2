"""A migration from another broker, as a queue inspection finds it, and its lines in `status`. Pure."""

from collections.abc import Iterator
from dataclasses import dataclass

from rmqcluster.base.commands import MIGRATE, Advice, Command
from rmqcluster.cluster.core.remarks import NoteKind, QueueNote

SILENT_SECONDS = 45.0  # the forwarder reports every 10 s, and a new lease holder has to start one first
_TROUBLES_SHOWN, _TROUBLE_CHARACTERS = 3, 240


@dataclass(frozen=True, slots=True)
class MigrationFacts:
    source: str  # the host of its management API
    vhosts: tuple[str, ...]  # none while a command begins or ends it
    forwarded: int = 0
    troubles: tuple[str, ...] = ()
    silent_seconds: float = 0.0  # since the forwarder's last report


def notes(migration: MigrationFacts | None) -> Iterator[QueueNote]:
    if migration is None:
        return
    subject = f"migration from {migration.source}"
    if not migration.vhosts:
        do = Advice("if its command was interrupted, repeat that, or end it: ", Command("migrate --abort"))
        yield QueueNote(f"{subject}: nothing is forwarded", do, NoteKind.MIGRATING)
        return
    vhosts = migration.vhosts[0] if len(migration.vhosts) == 1 else f"{len(migration.vhosts)} vhosts"
    words = f"{subject} under way: {vhosts}, {migration.forwarded} messages forwarded"
    yield QueueNote(words, Advice("see what remains: ", MIGRATE), NoteKind.MIGRATING)
    if migration.silent_seconds > SILENT_SECONDS:
        words = f"{subject}: link DOWN, the forwarder does not report; messages wait at the source"
        do = Advice("the lease holder starts it again if it exits; see why it fails: ", Command("logs"))
        yield QueueNote(words, do, NoteKind.LINK_DOWN)
        return
    for trouble in migration.troubles[:_TROUBLES_SHOWN]:
        words = f"{subject}: link DOWN, {trouble[:_TROUBLE_CHARACTERS]}"
        yield QueueNote(words, "forwarding resumes by itself once that is fixed", NoteKind.LINK_DOWN)
