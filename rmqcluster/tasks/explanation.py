"""Says what a task waits for, or why it has ended."""

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from rmqcluster.base.commands import Command
from rmqcluster.tasks.deadlocks import describe
from rmqcluster.tasks.definition import Definition
from rmqcluster.tasks.model import Abilities, State
from rmqcluster.tasks.protocol.messages import CONCURRENCY, VALUES
from rmqcluster.tasks.protocol.queues import TIERS
from rmqcluster.tasks.separation import SEPARATIONS, concurrency_after, describe_sharing
from rmqcluster.tasks.storage import catalog, records, waits
from rmqcluster.tasks.storage.compatibility import may_read, query
from rmqcluster.tasks.storage.schema import WORKERS
from rmqcluster.tasks.storage.steps import Statement, Steps

_LAST = "select at, reason from history where task = %s order by number desc limit 1"
_AROUND = """
    select d.enabled, t.ready_at > now() as is_early,
        (select until < now() from scheduler) as leader_silent,
        (select count(*) from task where definition = d.name and state in ('dispatched', 'running')) as active,
        (select count(*) from task where state = 'waiting' and ready_at < t.ready_at) as before
    from task t join definition d on d.name = t.definition where t.id = %s"""
_WORKERS = f"""
    select id, slots, takes_direct_offers, functions, secrets, draining from {WORKERS}
    where seen_at > now() - interval '10 seconds' and tier = any(%s)"""  # noqa: S608 - made of constants
_ABILITIES = "select id, words from worker join worker_ability using (id, seen_at)"
_NEEDED = {VALUES: "can read its arguments, which are more than JSON", CONCURRENCY: "can run tasks in a shared slot"}


def explain(task: str) -> Steps[str]:
    columns = f"""id, definition, state, ready_at, cancel_by, {records.HAS_VALUES} as has_values,
        {SEPARATIONS} as separations"""
    row = yield from records.find(task, columns)
    explanation = yield from _explain_state(row)
    if not row.separations or State(row.state).is_final:
        return explanation
    definition = yield from catalog.definition(row.definition, or_deleted=True)
    sharing = describe_sharing(concurrency_after(row.separations, definition.concurrency))
    return f"{explanation}; it runs {sharing}, because it failed together with other tasks in a shared slot"


def _explain_state(row: Any) -> Steps[str]:
    [last] = yield Statement(_LAST, (row.id,))
    stuck = [] if State(row.state).is_final else (yield from waits.deadlock())
    is_kept_out = row.state != State.RUNNING and any(row.definition in one.unstarted for one in stuck)
    deadlock = f"deadlock: {describe(stuck)}" if is_kept_out or any(one.id == row.id.hex for one in stuck) else ""
    if row.state == State.RUNNING and not deadlock and (awaited := (yield from waits.awaited_by(row.id.hex))):
        others = f" and {len(awaited) - 1} more" if len(awaited) > 1 else ""
        return f"running since {last.at:%H:%M:%S}: it holds its slot, and waits for the task {awaited[0]}{others}"
    if row.state != State.WAITING:
        return f"{row.state} since {last.at:%H:%M:%S}: {deadlock or last.reason}"
    # The stored content may leave defaults out.
    definition = yield from catalog.definition(row.definition, or_deleted=True)
    tiers, most = TIERS[TIERS.index(definition.tier) :], definition.most_at_once
    [found] = yield Statement(_AROUND, (row.id,))
    workers = yield from query(Statement(_WORKERS, (list(tiers),)))
    needs, able = definition.needs_of(has_values=row.has_values) or Abilities(), {}
    if needs.words and (yield from may_read("worker_ability")):
        able = dict((yield Statement(_ABILITIES)))
    slots, blocker = _slots_for(definition, needs, workers, able, f"worker of tier {', '.join(tiers)}")
    for is_so, words in (
        (found.leader_silent, "no scheduler works: start one"),
        (row.cancel_by, "it was cancelled, and the scheduler has yet to end it; if that lasts, see its log"),
        (not found.enabled, f"its definition is disabled: {Command('task definitions enable')} {row.definition}"),
        (found.is_early, f"not before {row.ready_at:%Y-%m-%d %H:%M:%S}: {last.reason}"),
        (blocker, blocker),
        (deadlock, deadlock),
        (most and found.active >= most, f"{most} of its definition run already"),
    ):
        if is_so:
            return f"waits: {words}"
    return f"waits for its turn: {found.before} tasks are due before it, {slots} slots are there"


def _slots_for(
    definition: Definition, needs: Abilities, workers: Sequence[Any], able: Mapping[str, Sequence[str]], worker: str
) -> tuple[int, str]:
    """How many slots can run it; if none, the first demand that no worker meets. `able` has the workers' abilities."""
    demands: list[tuple[Callable[[Any], Any], str]] = [
        (lambda _: True, f"no {worker} was heard of within ten seconds"),
        (lambda one: not one.draining, f"every {worker} is draining: start another, or read the log of the next"),
        (lambda one: one.slots, f"no {worker} has a slot: see {Command('task workers')}"),
    ]
    if definition.needs is not None:
        old = f"it needs a newer release than the leading scheduler or every {worker} has: update them"
        demands.append((lambda one: one.functions is not None, old))
    if function := definition.function:
        module = function.partition(":")[0]
        advice = f"start one with --app {module}, or deploy that module. If the function is gone, cancel this task"
        demands.append((lambda one: function in one.functions, f"no {worker} has the function {function}: {advice}"))
    for name in definition.secrets:
        blocker = f"no {worker} that could run it has the secret {name}: add that file to RMQCLUSTER_WORKER_SECRETS"
        demands.append((lambda one, name=name: name in one.secrets, blocker))  # type: ignore[misc]
    for word in sorted(needs.words):
        blocker = f"no {worker} that has its function {_NEEDED[word]} ({word}): update the schedulers and the workers"
        demands.append((lambda one, word=word: word in able.get(one.id, ()), blocker))  # type: ignore[misc]
    if definition.needs is not None:
        advice = "set the workers' RMQCLUSTER_SCHEDULER_USER to the scheduler's RabbitMQ account"
        blocker = f"no {worker} that could run it takes this scheduler's direct offers: {advice}"
        demands.append((lambda one: one.takes_direct_offers, blocker))
    for meets, blocker in demands:
        if not (workers := [one for one in workers if meets(one)]):
            return 0, blocker
    return sum(one.slots for one in workers), ""
