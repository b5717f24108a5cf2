"""Records on the volume whether the broker's last stop was clean, so that a command can report a kill.

A platform that kills a broker kills its supervisor too. So the mark is set beforehand, and a clean exit removes it.
"""

from contextlib import suppress
from pathlib import Path


class UncleanMark:
    """A file in the supervisor's directory. It decides nothing, so a failure to use it is ignored."""

    def __init__(self, mnesia_base: Path, node: str) -> None:
        self._path = mnesia_base / "rmqcluster" / node / "unclean"

    def is_set(self) -> bool:
        with suppress(OSError):
            return self._path.exists()
        return False

    def set(self) -> None:
        with suppress(OSError):
            self._path.touch(0o600)

    def clear(self) -> None:
        with suppress(OSError):
            self._path.unlink()


def killed_in_words(member: str) -> str:
    """Tell the operator that this member's broker did not stop cleanly."""
    return (
        f"{member}: its broker was killed before it had shut down, which makes the following boot slower. "
        "To give it more time, see docs/maintenance.md#how-a-member-stops"
    )
