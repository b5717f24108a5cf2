"""How tasks that failed together in a shared slot are separated, until the one that caused it runs alone.

The history is the record of that, so it outlasts a leader, a restore, and schedulers of earlier releases.
"""

SEPARATION_RULE = 52  # stored in the history, so never renumber it
# Halving would start the culprit too often, and running all alone at once would make the others wait too long.
DIVISOR = 5
# For a query of `task`. A task that was never offered costs no lookup.
SEPARATIONS = f"""case when task.attempt = 0 then 0
    else (select count(*) from history h where h.task = task.id and h.rule = {SEPARATION_RULE}) end"""  # noqa: S608


def concurrency_after(separations: int, concurrency: int) -> int:
    """Only tasks with the same concurrency share a slot, so this also keeps them from those that are new."""
    return max(1, concurrency // int(DIVISOR**separations)) if separations else concurrency


def describe_sharing(concurrency: int) -> str:
    return "alone" if concurrency == 1 else f"in a group of at most {concurrency}"
