"""Moves, reads and writes messages over AMQP as raw bytes, so that decoding cannot alter their properties or bodies.

The commands `messages` and `migrate` build on it. Start with `mover.py`.
"""
