"""Queues and their replicas: what the lease holder's inspections find, and what follows from that.

`facts.py` has the result of an inspection, the `QueueReport`, from which most other modules here draw conclusions.
"""
