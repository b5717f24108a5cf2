"""The scheduler, which hands tasks to workers: its process, the rounds of its leader, and its rules.

There is no outbox table: a dispatched task is its own outbox row, and is offered again by a new leader, or if nobody
claims it. A busy worker reserves only tasks with a retry left, because it starts them without waiting for the
scheduler, and a lost announcement would make them run again. Each attempt has a random token, since attempt numbers may
repeat after a restore.
"""
