"""Formats the result of a backup and the plan of a restore, as text and as JSON.

Definitions are listed by name, without their values, which may be secret. Only a note or the reason for a refusal may
quote a value, such as a policy's limit.
"""

from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import asdict
from datetime import UTC, datetime
from pathlib import Path

from rmqcluster.backups.deciding.retention import BackupGeneration, losses
from rmqcluster.backups.model.backup import Backup
from rmqcluster.backups.model.contents import COUNTED
from rmqcluster.backups.restoring import message_reports
from rmqcluster.backups.restoring.consequences import Consequence, ConsequenceKind, not_saved
from rmqcluster.backups.restoring.differences import WRITTEN, Deviation, Effect, NewReplica
from rmqcluster.backups.restoring.restore_plan import RestorePlan
from rmqcluster.backups.storing.files.directory import Pruned
from rmqcluster.backups.taking import Taken
from rmqcluster.base.commands import Command, ToolCommand, shell_word, with_names
from rmqcluster.base.moments import in_both_zones
from rmqcluster.base.text import printable
from rmqcluster.cluster.status.format import duration
from rmqcluster.deploy.backups.keys import KEY_FILE

NO_MESSAGES = "Queued messages are NOT in this backup."
NAMED_MAX = 6  # the most names, or notes of one kind, that the text lists
_WHY = {
    Effect.KEEP: "as this cluster is configured",
    Effect.CONFLICT: "they exist with other properties, and stay; delete them to get those of the backup",
}


def taken_json(file: Path, taken: Taken) -> dict[str, object]:
    """Return the JSON report of the backup that was written for `file`."""
    report = {"file": str(taken.set_aside or file), "bytes": taken.size_bytes, **taken.manifest.as_json()}
    report |= {"encrypted": taken.is_encrypted, "directory_included": taken.has_directory}
    report |= {"not_saved": [asdict(consequence) for consequence in not_saved(taken.contents)]}
    report |= message_reports.saved_json(taken.saved_queues) if taken.saved_queues is not None else {}
    report |= _pruned_json(taken.pruned) if taken.pruned else {}
    return report | {"definitions": _counts(taken), "lacking": [str(reference) for reference in taken.lacking]}


def taken_warnings(file: Path, taken: Taken) -> Iterator[str]:
    """Yield what the backup lacks, and what else went wrong. That is for standard error, which cron passes on."""
    if not taken.is_complete:
        yield _incomplete_text(file, taken)
    yield from _unread_warnings(file, taken)
    if taken.gaps:
        yield message_reports.gap_warning(taken.gaps)
    if inexact_warning := _inexact_text(taken):
        yield inexact_warning
    if taken.unrecorded:
        state = "whole" if taken.is_complete else "kept"
        yield f"the backup is {state}, but the metric of its age was not updated: {taken.unrecorded}"
    yield from _pruned_warnings(taken.pruned) if taken.pruned else ()


def _unread_warnings(file: Path, taken: Taken) -> Iterator[str]:
    """Yield the reasons why messages could not be read."""
    if taken.no_messages:
        yield (
            f"the backup is written, but has NO MESSAGES: {printable(taken.no_messages, 600)}. To do without them, "
            "add: --no-messages"
        )
    else:
        yield from message_reports.failure_warnings(taken.saved_queues or ())
    if taken.set_aside and taken.is_complete:
        yield f"{file} has more, and is unchanged. The new backup is {taken.set_aside}"


def _incomplete_text(file: Path, taken: Taken) -> str:
    """Return the message that says what an incomplete backup lacks."""
    names = ", ".join(printable(str(reference), 80) for reference in taken.lacking[:NAMED_MAX])
    place = f" to {taken.set_aside} ({file} is unchanged)" if taken.set_aside else ""
    return (
        f"the backup is written{place}, but lacks {names}, which RabbitMQ refers to and does not list. "
        "A restore skips the definitions that need them"
    )


def _inexact_text(taken: Taken) -> str:
    """Return a warning if restoring this backup may change where messages are routed, and otherwise ""."""
    notes = [note for note in not_saved(taken.contents) if note.kind is not ConsequenceKind.HELD]
    more = f" (and {len(notes) - 1} more like it)" if len(notes) > 1 else ""
    return f"a restore may change where messages go: {printable(notes[0].text, 600)}{more}" if notes else ""


def taken_text(file: Path, taken: Taken) -> str:
    """Return the report, for the terminal, of the backup that was written for `file`."""
    dumped = taken.manifest.database
    file = taken.set_aside or file
    counts = ", ".join(f"{section} {count}" for section, count in _counts(taken).items())
    return "\n".join(
        [
            f"{file} is written: {taken.size_bytes:,} bytes, mode 600. {_secrecy(taken)}",
            f"definitions: {counts}",
            f"task database: {f'tasks {dumped.tasks}' if dumped else f'not included ({taken.no_database})'}",
            *_notes(not_saved(taken.contents)),
            *(_pruned_lines(taken.pruned) if taken.pruned else ()),
            *([NO_MESSAGES] if taken.saved_queues is None else message_reports.saved_lines(taken.saved_queues)),
        ]
    )


def _secrecy(taken: Taken) -> str:
    if not taken.is_encrypted:
        return "It is not encrypted, and holds password hashes: keep it secret."
    directory = "holds" if taken.has_directory else "lacks"
    return f"It {directory} the cluster's directory. It is encrypted: keep a copy of {KEY_FILE} elsewhere."


def _pruned_warnings(pruned: Pruned) -> Iterator[str]:
    """Yield the warnings about pruning a backup directory."""
    if protected := pruned.plan.protected:
        lost = ", ".join(losses(protected[0], pruned.new))
        yield (
            f"the new backup has less than {protected[0].path} ({lost}). If that is a loss, restore that file. If it "
            f"is intended, delete or move the backups that are protected from rotation: {_names(protected)}"
        )
    if not pruned.new.cluster_id:
        yield "no backup was deleted, because the brokers have no cluster id. They get it when they are provisioned"
    for file in pruned.unreadable:
        if file.locked_for in (None, pruned.new.cluster_id):  # An earlier cluster's key is rightly not here.
            yield f"a file does not count as a backup, and stays until you delete it: {file.problem}"
    for path, reason in pruned.undeleted.items():
        yield f"the new backup is written, but {path} could not be deleted: {reason}"


def _pruned_lines(pruned: Pruned) -> Iterator[str]:
    yield from (f"deleted: {path}" for path in pruned.deleted)
    if pruned.plan.pinned:
        yield f"kept for two weeks, as the last from before a queue lost its messages: {_names(pruned.plan.pinned)}"
    if pruned.plan.foreign:
        yield f"backups of another or an earlier cluster stay until you delete them: {_names(pruned.plan.foreign)}"


def _pruned_json(pruned: Pruned) -> dict[str, list[str]]:
    return {
        "deleted": [str(path) for path in pruned.deleted],
        "not_deleted": [str(path) for path in pruned.undeleted],
        "protected": [str(generation.path) for generation in pruned.plan.protected],
        "before_losses": [str(generation.path) for generation in pruned.plan.pinned],
        "of_other_clusters": [str(generation.path) for generation in pruned.plan.foreign],
        "unreadable": [str(file.path) for file in pruned.unreadable],
    }


def _names(generations: Iterable[BackupGeneration]) -> str:
    return " ".join(generation.path.name for generation in generations)


def plan_json(backup: Backup, plan: RestorePlan) -> dict[str, object]:
    """Return the plan of a restore as JSON."""
    messages = message_reports.plan_json(plan.messages) if plan.messages else None
    of_messages = {"age_seconds": _age_seconds(backup), "messages": messages}
    return {
        "backup": backup.manifest.as_json(),
        "definitions": [deviation_json(deviation) for deviation in plan.deviations],
        "refused": [deviation_json(deviation) for deviation in plan.refused],
        "replicas": [asdict(replica) for replica in plan.replicas],
        "database": plan.found and {"empty": plan.found.is_empty, "tasks": plan.found.tasks},
        "overwrites": plan.overwrites,
        "consequences": [asdict(consequence) for consequence in plan.consequences],
        **(of_messages if backup.saved_queues is not None else {}),
    }


def deviation_json(deviation: Deviation) -> dict[str, str]:
    entry = {"effect": deviation.effect, "section": deviation.section, "name": deviation.label}
    return entry | ({"reason": deviation.reason} if deviation.reason else {})


def refused_text(deviation: Deviation) -> str:
    """Return the line that reports a definition which was not restored."""
    return f"not restored: {deviation.section} {printable(deviation.label, 160)}: {printable(deviation.reason, 500)}"


def plan_text(backup: Backup, plan: RestorePlan) -> str:
    """Return the plan of a restore as text for the terminal."""
    manifest = backup.manifest
    age = duration(_age_seconds(backup))
    heading = f"Backup of {in_both_zones(manifest.at)}, RabbitMQ {manifest.rabbitmq}, {age} old"
    lines = [] if plan.options.is_from_log else [heading]
    if plan.has_definitions:
        lines += [*_of_brokers(plan), *_notes(plan.consequences)]
    if plan.found is not None and manifest.database is not None:
        saved_text = f"the backup's (tasks: {manifest.database.tasks})"
        database = plan.found
        if database.is_empty:
            lines.append(f"  fill       the empty task database with {saved_text}")
        else:
            counts = (
                f"tasks: {database.tasks}, definitions: {database.definitions}, other tables: {database.other_tables}"
            )
            lines.append(f"  overwrite  the task database ({counts}) with {saved_text}. CANNOT BE UNDONE")
        lines.append("Tasks that had not ended at the time of the backup run again.")
        lines.append(f"Those with retries = 0 are held until you release or cancel them: {Command('task list --held')}")
    if plan.messages:
        lines += message_reports.plan_lines(plan.messages)
    if plan.is_blocked:
        exception = ", only the tasks are" if plan.found is not None else ""
        lines.append(f"Some definitions are refused. Without --skip-refused none is restored{exception}.")
    if plan.has_definitions and backup.contents.omits_internal_exchanges:
        lines.append(
            "An earlier rmqcluster wrote this file, and left out the internal exchanges, if there were any. Declare "
            "them yourself; another restore then adds their bindings."
        )
    if plan.has_definitions:
        lines.append(
            "This cluster keeps its id, its provisioning, and the accounts that .env or definitions.json define, with "
            "their present passwords. No account or queue is deleted."
        )
    if backup.saved_queues is None:
        lines.append(NO_MESSAGES)
    elif plan.messages is None:
        lines += message_reports.saved_lines(backup.saved_queues)
        lines.append("No message is restored.")
    return "\n".join(lines)


def _age_seconds(backup: Backup) -> int:
    return max(0, int((datetime.now(UTC) - backup.manifest.at).total_seconds()))


def left_text(replica: NewReplica) -> str:
    """Return the advice for a stream's replica that the restore has left for the operator to add."""
    program = with_names("rabbitmq-streams add_replica", vhost=replica.vhost)
    command = f"{program} {'-- ' * replica.name.startswith('-')}{shell_word(replica.name)} {replica.node}"
    return printable(f"a stream has fewer replicas than it had. Type: {ToolCommand(command)}")


def _of_brokers(plan: RestorePlan) -> Iterator[str]:
    """Yield the plan's lines about definitions and replicas. Rows of one effect, section and reason share a line."""
    labels: dict[tuple[Effect, str, str], list[str]] = {}
    for deviation in plan.deviations:
        labels.setdefault((deviation.effect, deviation.section, deviation.reason), []).append(deviation.label)
    for effect in Effect:
        for (_, section, reason), names in (group for group in labels.items() if group[0][0] is effect):
            is_partial = reason and effect in WRITTEN
            why = f"in part: {reason}" if is_partial else reason or _WHY.get(effect)
            heading = section.replace("_", " ") + (f" ({printable(why, 300)})" if why else "")
            yield f"  {effect:<9}  {heading}: {_listed(names)}"
    if plan.replicas:
        yield f"  add        replicas: {_listed([f'{replica.vhost} {replica.name}' for replica in plan.replicas])}"
    if not plan.replicas and not plan.refused and not any(deviation.effect in WRITTEN for deviation in plan.deviations):
        yield "  no definition has to be restored"


def _notes(consequences: Iterable[Consequence]) -> Iterator[str]:
    """Yield a line for each consequence that needs the operator's consent, and for the first few others of each
    kind.
    """
    counts: Counter[str] = Counter()
    for note in consequences:
        counts[note.kind] += not note.asks
        if note.asks or counts[note.kind] <= NAMED_MAX:
            queues = f"{printable(note.vhost, 80)} {_listed(list(note.queues))}: " if note.queues else ""
            yield f"note: {queues}{printable(note.text, 600)}"
    if more := sum(max(0, count - NAMED_MAX) for count in counts.values()):
        yield f"note: there are {more} more like these (all: --json)"


def _listed(labels: list[str]) -> str:
    """Join the first few labels, and say how many more there are."""
    more = f" and {len(labels) - NAMED_MAX} more (all: --plan --json)" if len(labels) > NAMED_MAX else ""
    return ", ".join(printable(label, 80) for label in labels[:NAMED_MAX]) + more


def _counts(taken: Taken) -> dict[str, int]:
    return {section: len(taken.contents.rows(section)) for section in COUNTED}
