"""Explains in one sentence what a task is waiting for, or why it has ended, for `task explain` and for timeouts.

It also finds the waiting tasks that no worker can run, for the schedulers' health.

The functions that return `Steps` are generators: they yield SQL statements and are sent the rows (see `storage.steps`).
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from rmqcluster.base.amounts import and_more
from rmqcluster.base.commands import Command
from rmqcluster.tasks.deadlocks import describe
from rmqcluster.tasks.definition import Definition
from rmqcluster.tasks.model import Abilities, State
from rmqcluster.tasks.protocol.messages import CONCURRENCY, VALUES
from rmqcluster.tasks.protocol.queues import PRIORITIES, TIERS
from rmqcluster.tasks.separation import SEPARATIONS, concurrency_after, describe_sharing
from rmqcluster.tasks.storage import catalog, records, waits
from rmqcluster.tasks.storage.compatibility import may_read, query
from rmqcluster.tasks.storage.holds import IS_HELD
from rmqcluster.tasks.storage.schema import DEFINITIONS, WORKERS
from rmqcluster.tasks.storage.steps import Statement, Steps

# A task is stranded if it has been due this long, and no worker that could run it has reported in that time. That
# outlasts a worker's restart, whose imports may take two minutes.
STRANDED_SECONDS = 150

_LAST_HISTORY_LINE = "select at, reason from history where task = %s order by number desc limit 1"
_CIRCUMSTANCES = """
    select d.enabled, t.ready_at > now() as is_early,
        (select until < now() from scheduler) as leader_silent,
        (select count(*) from task where definition = d.name and state in ('dispatched', 'running')) as active,
        (select count(*) from task where state = 'waiting' and ready_at < t.ready_at) as before
    from task t join definition d on d.name = t.definition where t.id = %s"""
_WORKERS = f"""
    select id, slots, takes_direct_offers, functions, secrets, draining from {WORKERS}
    where seen_at > now() - interval '10 seconds' and tier = any(%s)"""  # noqa: S608 - made of constants
_ABILITIES = "select id, words from worker join worker_ability using (id, seen_at)"
_ENABLED = f"select * from {DEFINITIONS} where enabled and {catalog.IS_DEFINED} order by name"  # noqa: S608
# A draining worker counts as if it took tasks, because its successor probably will.
_RECENT_WORKERS = f"""
    select id, tier, functions, secrets, coalesce(words, '{{}}') as words, false as draining,
        greatest(slots, draining::int) as slots, takes_direct_offers or draining as takes_direct_offers
    from {WORKERS} left join worker_ability using (id, seen_at)
    where seen_at > now() - interval '{STRANDED_SECONDS} seconds'"""  # noqa: S608
# Selects those of the given definitions that have a task which has long been due. With `only_values`, that must be one
# for which `records.HAS_VALUES` holds.
_LONG_DUE = f"""
    select name from unnest(%s::text[], %s::bool[]) as blocked (name, only_values), lateral (
        select from task where definition = name and state = 'waiting' and cancel_by is null
            and priority in {tuple(PRIORITIES)} and ready_at < now() - interval '{STRANDED_SECONDS} seconds'
            and submitted_at < now() - interval '{STRANDED_SECONDS} seconds'
            and (not only_values or {records.HAS_VALUES}) limit 1) as found
    order by name"""  # noqa: S608
# What each optional feature of a worker lets it do, as part of the sentence "no worker …".
_FEATURE_PHRASES = {
    VALUES: "can read its arguments, which have tuples, enums or keys that are not text",
    CONCURRENCY: "can run tasks in a shared slot",
}


def explain(task: str) -> Steps[str]:
    """Explain the state of the task with this id.

    If the task has not ended, and was separated from others in a shared slot (see `separation`), say that too.
    """
    columns = f"""id, definition, state, ready_at, cancel_by, {records.HAS_VALUES} as has_values,
        {SEPARATIONS} as separations, {IS_HELD} as is_held"""
    row = yield from records.find(task, columns)
    explanation = yield from _explain_state(row)
    if not row.separations or State(row.state).is_final:
        return explanation
    definition = yield from catalog.definition(row.definition, or_deleted=True)
    sharing = describe_sharing(concurrency_after(row.separations, definition.concurrency))
    return f"{explanation}; it runs {sharing}, because it failed together with other tasks in a shared slot"


def stranded() -> Steps[dict[str, str]]:
    """Return the names of the definitions that have stranded tasks, each with what the workers lack."""
    workers = yield Statement(_RECENT_WORKERS)
    features = {worker.id: worker.words for worker in workers}
    blockers = {}
    only_values = []
    for definition in map(catalog.of_row, (yield Statement(_ENABLED))):
        tiers = TIERS[TIERS.index(definition.tier) :]
        of_tier = [worker for worker in workers if worker.tier in tiers]
        for has_values in (False, True):
            needs = definition.needs_of(has_values=has_values) or Abilities()
            if blocker := _slots_for(definition, needs, of_tier, features, f"worker of tier {', '.join(tiers)}")[1]:
                blockers[definition.name] = blocker
                only_values.append(has_values)
                break
    rows = (yield Statement(_LONG_DUE, (list(blockers), only_values))) if blockers else []
    return {row.name: blockers[row.name] for row in rows}


def _explain_state(row: Any) -> Steps[str]:
    """Explain why the task in this row is in its state. For a waiting task, name the first obstacle that applies."""
    [last_change] = yield Statement(_LAST_HISTORY_LINE, (row.id,))
    # The running tasks that are in a deadlock now. This task may be one of them, or be kept out of a slot by them.
    stuck = [] if State(row.state).is_final else (yield from waits.deadlock())
    is_kept_out = row.state != State.RUNNING and any(row.definition in waiter.unstarted for waiter in stuck)
    is_in_deadlock = is_kept_out or any(waiter.id == row.id.hex for waiter in stuck)
    deadlock = f"deadlock: {describe(stuck)}" if is_in_deadlock else ""
    if row.state == State.RUNNING and not deadlock and (awaited := (yield from waits.awaited_by(row.id.hex))):
        others = and_more(len(awaited) - 1)
        return (
            f"running since {last_change.at:%H:%M:%S}: it holds its slot, and waits for the task {awaited[0]}{others}"
        )
    if row.state != State.WAITING:
        return f"{row.state} since {last_change.at:%H:%M:%S}: {deadlock or last_change.reason}"
    if row.is_held:
        choice = f"{Command('task release')} {row.id.hex}, or {Command('task cancel')} {row.id.hex}"
        return f"waits: it may have run after the backup that was restored, and may run only once. Type {choice}"
    # Read it as a `Definition`, because the stored JSON may leave out settings that have their default.
    definition = yield from catalog.definition(row.definition, or_deleted=True)
    tiers = TIERS[TIERS.index(definition.tier) :]
    most_at_once = definition.most_at_once
    [facts] = yield Statement(_CIRCUMSTANCES, (row.id,))
    workers = yield from query(Statement(_WORKERS, (list(tiers),)))
    needs = definition.needs_of(has_values=row.has_values) or Abilities()
    features_by_worker = {}
    if needs.words and (yield from may_read("worker_ability")):
        features_by_worker = dict((yield Statement(_ABILITIES)))
    slots, blocker = _slots_for(definition, needs, workers, features_by_worker, f"worker of tier {', '.join(tiers)}")
    for applies, obstacle in (
        (facts.leader_silent, "no scheduler works: start one"),
        (row.cancel_by, "it was cancelled, and the scheduler has yet to end it; if that lasts, see its log"),
        (not facts.enabled, f"its definition is disabled: {Command('task definitions enable')} {row.definition}"),
        (facts.is_early, f"not before {row.ready_at:%Y-%m-%d %H:%M:%S}: {last_change.reason}"),
        (blocker, blocker),
        (deadlock, deadlock),
        (most_at_once and facts.active >= most_at_once, f"{most_at_once} of its definition run already"),
    ):
        if applies:
            return f"waits: {obstacle}"
    return f"waits for its turn: {facts.before} tasks are due before it, {slots} slots are there"


def _slots_for(
    definition: Definition,
    needs: Abilities,
    workers: Sequence[Any],
    features: Mapping[str, Sequence[str]],
    worker_phrase: str,
) -> tuple[int, str]:
    """Return how many slots could run the task, and ""; or 0, and the first demand that no worker meets.

    `features` has the optional features of each worker by its id. `worker_phrase` names the suitable workers in a
    message, like "worker of tier large".
    """
    demands: list[tuple[Callable[[Any], Any], str]] = [
        (lambda _: True, f"no {worker_phrase} has reported lately"),
        (
            lambda worker: not worker.draining,
            f"every {worker_phrase} is draining: start another, or read the log of the next",
        ),
        (lambda worker: worker.slots, f"no {worker_phrase} has a slot: see {Command('task workers')}"),
    ]
    if definition.needs is not None:
        too_old = f"it needs a newer release than the leading scheduler or every {worker_phrase} has: update them"
        demands.append((lambda worker: worker.functions is not None, too_old))
    if function := definition.function:
        module = function.partition(":")[0]
        advice = f"start one with --app {module}, or deploy that module. If the function is gone, cancel this task"
        demands.append(
            (lambda worker: function in worker.functions, f"no {worker_phrase} has the function {function}: {advice}")
        )
    for name in definition.secrets:
        blocker = (
            f"no {worker_phrase} that could run it has the secret {name}: add that file to RMQCLUSTER_WORKER_SECRETS"
        )
        demands.append((lambda worker, name=name: name in worker.secrets, blocker))  # type: ignore[misc]
    for feature in sorted(needs.words):
        blocker = (
            f"no {worker_phrase} that has its function {_FEATURE_PHRASES[feature]} ({feature}): "
            "update the schedulers and the workers"
        )
        demands.append((lambda worker, feature=feature: feature in features.get(worker.id, ()), blocker))  # type: ignore[misc]
    if definition.needs is not None:
        advice = "set the workers' RMQCLUSTER_SCHEDULER_USER to the scheduler's RabbitMQ account"
        blocker = f"no {worker_phrase} that could run it takes this scheduler's direct offers: {advice}"
        demands.append((lambda worker: worker.takes_direct_offers, blocker))
    for meets, blocker in demands:
        if not (workers := [worker for worker in workers if meets(worker)]):
            return 0, blocker
    return sum(worker.slots for worker in workers), ""
