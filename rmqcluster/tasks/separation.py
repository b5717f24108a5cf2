"""Separates tasks that failed together in a shared slot, until the one that caused the failure runs alone.

When a process with several async tasks crashes, nobody knows which task is at fault. So they run again in smaller and
smaller groups, unless their definition has `retries = 0`. The number of these *separations* is counted from the task's
history, so it survives a change of leader and a restore.
"""

SEPARATION_RULE = 52  # a row of `scheduling.rules`; it is stored in the history, so never change it
# Each separation divides the size of a group by this. Halving would start the culprit too often, and running
# every task alone at once would make the others wait too long.
DIVISOR = 5
# An SQL expression for the count, in a query of the table `task`. It skips the lookup for a task that was never
# offered.
SEPARATIONS = f"""case when task.attempt = 0 then 0
    else (select count(*) from history h where h.task = task.id and h.rule = {SEPARATION_RULE}) end"""  # noqa: S608


def concurrency_after(separations: int, concurrency: int) -> int:
    """Return how many tasks may share a slot after that many separations.

    Only tasks with the same concurrency share a slot, so this also keeps separated tasks apart from new ones.
    """
    return max(1, concurrency // int(DIVISOR**separations)) if separations else concurrency


def describe_sharing(concurrency: int) -> str:
    return "alone" if concurrency == 1 else f"in a group of at most {concurrency}"
