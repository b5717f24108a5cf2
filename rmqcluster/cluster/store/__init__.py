"""The cluster's coordination state in Redis: its keys, its records as signed JSON, and the atomic actions on them.

This is the only package that imports `redis`. Start with `redis_store.py`, which the rest of the project uses.
"""
