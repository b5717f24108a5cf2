"""Moves, reads and writes messages over AMQP as raw bytes, so that nothing in them changes.

The commands `messages` and `migrate` build on it. Start with `mover.py`.
"""
