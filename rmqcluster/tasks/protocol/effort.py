"""Limits the work of decoding a value to what its size justifies.

Work is counted in steps, not timed, so that sender and receiver agree. A step is about the work of decoding one item.
"""

from collections import defaultdict
from collections.abc import Hashable, Iterable
from decimal import Decimal

STEPS_FREE, STEPS_PER_BYTE = 250_000, 2
FEW_KEYS = 16  # so few are quick even if their hashes are equal

UNIONS = "its unions have too many alternatives to try; nest it less deeply, or use a discriminated union of models"
DIGITS = "a number in it has too many digits, or too large an exponent, for its type; round it"
COLLISIONS = "too many keys of a dict or items of a set in it have the same hash; send a list"


class TooMuchEffort(Exception):
    """Not a ValueError, which would only send a union on to its next alternative."""


class Effort:
    """The steps that are left for one payload or result."""

    steps_left: float = STEPS_FREE

    def allow(self, size_bytes: int) -> None:
        self.steps_left += STEPS_PER_BYTE * size_bytes

    def spend(self, steps: float, cause: str) -> None:
        """Call it before the work, which may be one call that nothing can interrupt."""
        self.steps_left -= steps
        if self.steps_left < 0:
            raise TooMuchEffort(f"it would take too long to decode: {cause}")


def digit_steps(digits: int) -> int:
    """Converting decimal digits to an int takes quadratic time."""
    return (digits // 100) ** 2


def decimal_steps(number: Decimal) -> int:
    """Returns the steps to convert it to an int or a fraction."""
    return digit_steps(len(str(number)) + abs(number.adjusted())) if number else 0


def collision_steps(keys: Iterable[Hashable], sources: Iterable[object]) -> int:
    """Returns the steps to compare the keys that share a hash. `sources` has the data that each was made from."""
    by_hash = defaultdict(list)
    for key, source in zip(keys, sources, strict=True):
        by_hash[str(hash(key))].append(source)  # the hash of text is salted, so these do not collide in turn
    groups = (group for group in by_hash.values() if len(group) > FEW_KEYS)
    return sum(len(group) * sum(sorted(map(len, set(map(repr, group))))[1:]) for group in groups) // 200
