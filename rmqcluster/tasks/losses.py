"""Counts how often a task has been treated leniently after the loss of its worker.

An idempotent task then runs again without using up a retry, up to `FREE_LOSSES_MAX` times. Any other task uses up a
retry, but after its first loss it need not wait for a backoff. No column holds the count: it is the number of lines in
the task's history that name those two rules of `scheduling.rules`. Other losses are not counted, such as that of a task
which was only reserved and is not idempotent.
"""

# These numbers are stored in the history, so never change them.
FREE_LOSS_RULE = 54  # an idempotent task lost its worker, and used up no retry
FIRST_LOSS_RULE = 58  # a task lost its worker for the first time, and was retried at once
# After this many losses an idempotent task is treated like any other, because it may be what kills its workers.
FREE_LOSSES_MAX = 3
# An SQL expression for the count, in a query of the table `task`. It skips the lookup for a task that was never
# offered.
LOSSES = f"""case when task.attempt = 0 then 0 else (
    select count(*) from history h where h.task = task.id and h.rule in ({FREE_LOSS_RULE}, {FIRST_LOSS_RULE})) end"""  # noqa: S608
