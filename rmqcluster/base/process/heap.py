"""Keeps the heap of a long-lived process with many threads small."""

import ctypes

_M_ARENA_MAX = -8  # the option of mallopt(3) that limits the number of arenas
_M_MMAP_THRESHOLD = -3
_LARGE_BYTES = 1024 * 1024


def share_heap() -> None:
    """Make all threads that start later share one malloc arena of glibc, instead of each getting its own.

    The GIL lets only one of them run at a time anyway. With musl, which has no arenas, this does nothing.
    """
    if mallopt := getattr(ctypes.CDLL(None), "mallopt", None):
        mallopt(_M_ARENA_MAX, 1)
        # By default this threshold rises, and the heap then keeps the memory of a large cluster's answers.
        mallopt(_M_MMAP_THRESHOLD, _LARGE_BYTES)
