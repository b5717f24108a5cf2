"""How often a task has been spared after the loss of its worker. As for separations, the history is the record."""

FREE_LOSS_RULE, FIRST_LOSS_RULE = 54, 58  # stored in the history, so never renumber them
# After so many, an idempotent task is treated like any other: it may be the one that kills its workers.
FREE_LOSSES_MAX = 3
# For a query of `task`. A task that was never offered costs no lookup.
LOSSES = f"""case when task.attempt = 0 then 0 else (
    select count(*) from history h where h.task = task.id and h.rule in ({FREE_LOSS_RULE}, {FIRST_LOSS_RULE})) end"""  # noqa: S608
