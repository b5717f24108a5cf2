"""A backup and the plan of a restore, as text and as JSON. Only names are shown, never a value. Pure."""

from collections.abc import Iterator
from dataclasses import asdict
from datetime import UTC
from itertools import groupby
from pathlib import Path
from shlex import quote

from rmqcluster.operate.backup.archive import Manifest
from rmqcluster.operate.backup.differences import Effect, NewReplica
from rmqcluster.operate.backup.restoring import TASKS, WRITTEN, RestorePlan
from rmqcluster.operate.backup.taking import Taken
from rmqcluster.text import printable

NO_MESSAGES = "Queued messages are NOT in a backup."
NAMED_MAX = 6
_COUNTED = ("users", "vhosts", "policies", "exchanges", "queues", "bindings")
_WHY = {
    Effect.KEEP: " (as this cluster is configured)",
    Effect.SKIP: " (RabbitMQ has not created their exchange; enable its plugin or restart, then restore again)",
    Effect.CONFLICT: " (they exist with other properties, and stay; delete them to get those of the backup)",
}


def taken_json(file: Path, taken: Taken) -> dict[str, object]:
    return {"file": str(file), "bytes": taken.size_bytes, **taken.manifest.as_json(), "definitions": _counts(taken)}


def taken_text(file: Path, taken: Taken) -> str:
    dumped = taken.manifest.database
    counts = ", ".join(f"{section} {count}" for section, count in _counts(taken).items())
    return "\n".join(
        [
            f"{file} is written: {taken.size_bytes:,} bytes, mode 600. It holds password hashes: keep it secret.",
            f"definitions: {counts}",
            f"task database: {f'tasks {dumped.tasks}' if dumped else f'not included ({taken.no_database})'}",
            NO_MESSAGES,
        ]
    )


def plan_json(manifest: Manifest, plan: RestorePlan) -> dict[str, object]:
    return {
        "backup": manifest.as_json(),
        "definitions": [{"effect": one.effect, "section": one.section, "name": one.label} for one in plan.deviations],
        "replicas": [asdict(one) for one in plan.replicas],
        "database": plan.found and {"empty": plan.found.is_empty, "tasks": plan.found.tasks},
        "overwrites": plan.overwrites,
    }


def plan_text(manifest: Manifest, plan: RestorePlan) -> str:
    lines = [f"Backup of {manifest.at.astimezone(UTC):%Y-%m-%d %H:%M:%SZ}, RabbitMQ {manifest.rabbitmq}"]
    if plan.only != TASKS:
        lines += _of_brokers(plan)
    if plan.found is not None and manifest.database is not None:
        saved, now = f"the backup's (tasks: {manifest.database.tasks})", plan.found
        if now.is_empty:
            lines.append(f"  fill       the empty task database with {saved}")
        else:
            held = f"tasks: {now.tasks}, definitions: {now.definitions}, other tables: {now.other_tables}"
            lines.append(f"  overwrite  the task database ({held}) with {saved}. CANNOT BE UNDONE")
        lines.append("Tasks that had not ended at the time of the backup run again, even with retries = 0.")
    if plan.only != TASKS:
        lines.append(
            "This cluster keeps its id, its provisioning, and the accounts that .env or definitions.json define, with "
            "their present passwords. No account or queue is deleted."
        )
    return "\n".join([*lines, NO_MESSAGES])


def left_text(replica: NewReplica) -> str:
    command = f"rabbitmq-streams add_replica --vhost {quote(replica.vhost)} {quote(replica.name)} {replica.node}"
    return printable(f"a stream has fewer replicas than it had. On a member, type: {command}")


def _of_brokers(plan: RestorePlan) -> Iterator[str]:
    for effect in Effect:
        for section, same in groupby((x for x in plan.deviations if x.effect is effect), lambda one: one.section):
            names = _listed([one.label for one in same])
            yield f"  {effect:<9}  {section.replace('_', ' ')}{_WHY.get(effect, '')}: {names}"
    if plan.replicas:
        yield f"  add        replicas: {_listed([f'{one.vhost} {one.name}' for one in plan.replicas])}"
    if not plan.replicas and not any(one.effect in WRITTEN for one in plan.deviations):
        yield "  no definition has to be restored"


def _listed(labels: list[str]) -> str:
    more = f" and {len(labels) - NAMED_MAX} more (all: --plan --json)" if len(labels) > NAMED_MAX else ""
    return ", ".join(printable(label, 80) for label in labels[:NAMED_MAX]) + more


def _counts(taken: Taken) -> dict[str, int]:
    return {section: len(taken.contents.rows(section)) for section in _COUNTED}
