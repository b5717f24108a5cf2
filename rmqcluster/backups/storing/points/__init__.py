"""Restore points, and the encrypted repository that keeps them.

`repository.py` reads a destination's storage, and `writer.py` adds and expires points.
`objects.py` describes what is stored.

restic was not used: each of its snapshots would need a local mirror of the backlog, and each run a key derivation, an
index and a lock.
"""
