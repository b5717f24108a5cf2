"""Keeps the heap of a long-lived process with many threads small."""

import ctypes

_M_ARENA_MAX = -8


def share_heap() -> None:
    """Lets all later threads use one arena of glibc. They run one at a time anyway. musl has no arenas."""
    if mallopt := getattr(ctypes.CDLL(None), "mallopt", None):
        mallopt(_M_ARENA_MAX, 1)
