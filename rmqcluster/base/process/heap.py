"""Keeps the heap of a long-lived process with many threads small."""

import ctypes

_M_ARENA_MAX = -8  # the option of mallopt(3) that limits the number of arenas


def share_heap() -> None:
    """Make all threads that start later share one malloc arena of glibc, instead of each getting its own.

    The GIL lets only one of them run at a time anyway. With musl, which has no arenas, this does nothing.
    """
    if mallopt := getattr(ctypes.CDLL(None), "mallopt", None):
        mallopt(_M_ARENA_MAX, 1)
