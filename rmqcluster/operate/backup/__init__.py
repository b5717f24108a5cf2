"""Backs up and restores the definitions, the task database and messages, in the same way on every platform.

`taking.py` and `restoring.py` are the entry points.
"""
