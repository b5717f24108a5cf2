"""The Erlang cookies that are valid now: one, or during a rotation the old ones beside the new.

A rotation reaches running members through two files beside their data, which are read at every use: first the keyring,
with the new cookie on its last line, and then Erlang's own cookie file. So all accept the new cookie before any signs
with it.
"""

from dataclasses import dataclass
from pathlib import Path

from rmqcluster.base.config.settings import Secret, Settings

COOKIE_FILE, KEYRING_FILE = ".erlang.cookie", ".erlang.cookie.keyring"
KEYRING_VARIABLE = "SUPERVISOR_KEYRING"  # in a broker's environment: its supervisor reads that file
_BYTES_MAX = 8192


@dataclass(frozen=True, slots=True)
class Keyring:
    accepted: tuple[Secret, ...]  # empty if no cookie is configured
    own: Secret | None = None  # what this member's broker uses; None if only the others can tell
    next: Secret | None = None  # what the rotation leads to


def keyring(settings: Settings) -> Keyring:
    """A keyring counts only for a member whose configured cookie is on it."""
    configured, home = settings.cookie, settings.paths.home
    listed = lines(home / KEYRING_FILE)
    if configured in listed:
        own = next((one for one in lines(home / COOKIE_FILE) if one in listed), configured)
        if not configured == own == listed[-1]:
            return Keyring(tuple(dict.fromkeys((own, *listed, *settings.other_cookies))), own, listed[-1])
    return Keyring(tuple(dict.fromkeys(filter(None, (configured, *settings.other_cookies)))))


def lines(path: Path) -> tuple[Secret, ...]:
    """None of a file that is missing, or that belongs to another user."""
    try:
        with path.open("rb") as file:
            return tuple(Secret(one) for one in file.read(_BYTES_MAX).decode("ascii", "replace").split())
    except OSError:
        return ()
