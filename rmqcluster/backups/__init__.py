"""Backs up and restores the definitions, the task database and messages, in the same way on every platform.

`taking.py` makes a backup file, `service/` makes restore points, and `restoring/` brings either back.

Messages are read inside the running brokers. A second broker on a copy of a member would need a frozen broker, disk
space and a network namespace, which a Swarm container cannot make. Classic queues are left out, because they can show
their messages only by delivering them.
"""
