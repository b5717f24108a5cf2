"""Stores and reads the logs of attempts that are still running, or that ended without a result.

They are in the table `attempt_log`. The log of an attempt with a result is in `attempt` instead.
"""

import re
from collections.abc import Sequence

from rmqcluster.tasks.protocol.messages import RunLog
from rmqcluster.tasks.storage.steps import Statement

_ID = re.compile(r"[0-9a-f]{32}")
# Stores the newest log of each attempt, but only if it comes from the worker that the task's row names. The row
# still names its last attempt after a cancellation, so the check works then too.
_KEEP = """
    insert into attempt_log (task, number, worker, seconds, log)
    select distinct on (id) id, attempt, worker, seconds, log
    from unnest(%s::uuid[], %s::int[], %s::text[], %s::text[], %s::text[], %s::float8[], %s::text[])
        as said (id, attempt, token, worker, account, seconds, log)
    where exists (select from task t where t.id = said.id
            and (t.attempt, t.token, t.worker, t.account) = (said.attempt, said.token, said.worker, said.account))
        and not exists (select from attempt a where (a.task, a.number) = (said.id, said.attempt))
    order by id, seconds desc
    on conflict (task, number) do update set at = now(), seconds = excluded.seconds, log = excluded.log
    where attempt_log.seconds <= excluded.seconds"""
# Selects a task's attempts that have a log but no result, with the same columns as the table `attempt`.
WITHOUT_RESULT = """
    select l.task, l.number, h.at as ended_at, worker, coalesce(h.reason, 'still running') as error, null as exit_code,
        seconds, null as cpu_seconds, null as memory_bytes, log
    from attempt_log l left join lateral (
        select at, reason from history where (task, attempt, before) = (l.task, l.number, 'running')
            and after <> 'running'
        order by number limit 1) as h on true
    where l.task = %s and not exists (select from attempt a where (a.task, a.number) = (l.task, l.number))
    order by l.number"""


def keeping(logs: Sequence[tuple[RunLog, str, str]]) -> list[Statement]:
    """Return the statement that stores these logs, in a list that is empty if there is nothing to store.

    Each log comes with the id and the account of the worker that sent it.
    """
    rows = [
        (log.ticket.task, log.ticket.attempt, log.ticket.token, worker, account, log.seconds, log.log)
        for log, worker, account in logs
        if _ID.fullmatch(log.ticket.task)
    ]
    return [Statement(_KEEP, [list(column) for column in zip(*rows, strict=True)])] if rows else []
