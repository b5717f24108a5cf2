"""Reads the members' replay logs, which have the messages that quorum queues have had lately.

`finding.py` runs where the brokers can be reached. `selection.py` offers what it has found as a backup, so that a
replay and an exact undoing of a purge are planned, written and continued like any restore.
"""
