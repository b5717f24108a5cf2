"""Limits the work of decoding a task's payload or result to a budget that grows with its size.

Some small values take very long to decode, and pydantic cannot be interrupted. Work is counted in steps rather than
timed, so that sender and receiver agree on what is too much. A step is about the work of decoding one item.
"""

from collections import defaultdict
from collections.abc import Hashable, Iterable
from decimal import Decimal

STEPS_FREE = 250_000  # the budget of even the smallest value
STEPS_PER_BYTE = 2
FEW_KEYS = 16  # up to this many keys are quick to insert, even if their hashes are equal

# The causes for which a budget can run out, as the user is told them.
UNIONS = "its unions have too many alternatives to try; nest it less deeply, or use a discriminated union of models"
DIGITS = "a number in it has too many digits, or too large an exponent, for its type; round it"
COLLISIONS = "too many keys of a dict or items of a set in it have the same hash; send a list"


class TooMuchEffort(Exception):
    """Decoding a value would exceed its budget.

    This is not a ValueError, because that would only make a union try its next alternative.
    """


class Effort:
    """The budget of steps that is left for decoding one payload or result."""

    steps_left: float = STEPS_FREE

    def allow(self, size_bytes: int) -> None:
        """Add the steps that this many encoded bytes justify."""
        self.steps_left += STEPS_PER_BYTE * size_bytes

    def spend(self, steps: float, cause: str) -> None:
        """Take steps from the budget, and raise TooMuchEffort with the `cause` if it runs out.

        Call this before the work, which may be a single call that nothing can interrupt.
        """
        self.steps_left -= steps
        if self.steps_left < 0:
            raise TooMuchEffort(f"it would take too long to decode: {cause}")


def digit_steps(digits: int) -> int:
    """Return the steps needed to convert that many decimal digits to an int, which takes quadratic time."""
    return (digits // 100) ** 2


def decimal_steps(number: Decimal) -> int:
    """Return the steps needed to convert the number to an int or a fraction, counting its exponent's zeros."""
    return digit_steps(len(str(number)) + abs(number.adjusted())) if number else 0


def collision_steps(keys: Iterable[Hashable], sources: Iterable[object]) -> int:
    """Return the steps needed to compare those keys of a dict or set that have the same hash.

    `sources` has, for each key, the data that it was made from, whose length measures the cost of a comparison. Up
    to `FEW_KEYS` keys with the same hash cost nothing.
    """
    by_hash = defaultdict(list)
    for key, source in zip(keys, sources, strict=True):
        # Python salts the hash of a str, so grouping by the hash as text cannot suffer collisions itself.
        by_hash[str(hash(key))].append(source)
    groups = (group for group in by_hash.values() if len(group) > FEW_KEYS)
    compared_characters = 0
    for group in groups:
        # At worst, each key is compared with every different key of its group. Equal keys count once, and leaving out
        # the shortest makes a group of nothing but equal keys cost nothing.
        lengths = sorted(map(len, set(map(repr, group))))
        compared_characters += len(group) * sum(lengths[1:])
    return compared_characters // 200
