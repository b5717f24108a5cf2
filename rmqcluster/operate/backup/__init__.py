"""Backs up and restores the definitions and the task database, in the same way on plain hosts, the demo and Swarm.

`taking.py` and `restoring.py` are the entry points. A backup holds no queued messages.
"""
