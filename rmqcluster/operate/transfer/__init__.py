"""Moves, reads and writes messages as the bytes that they are."""
