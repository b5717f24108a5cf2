"""Finds the Erlang cookies that are valid now: normally one, and during a rotation both the old ones and the new.

A rotation reaches running members through two files beside their data, which are read at every use. It first writes the
*keyring* file, which lists the cookies with the new one last. Only then does it replace Erlang's own cookie file. So
all members accept the new cookie before any of them signs with it.
"""

from dataclasses import dataclass
from pathlib import Path

from rmqcluster.base.config.settings import Secret, Settings

COOKIE_FILE = ".erlang.cookie"
KEYRING_FILE = ".erlang.cookie.keyring"
# This is set in a broker's environment, to show that its supervisor reads the keyring file, and where that is.
KEYRING_VARIABLE = "SUPERVISOR_KEYRING"
_BYTES_MAX = 8192


@dataclass(frozen=True, slots=True)
class Keyring:
    """The cookies that are valid now. `own` and `next` are set only during a rotation."""

    accepted: tuple[Secret, ...]  # the first is the one to sign with; empty if no cookie is configured
    own: Secret | None = None  # the cookie that this member's broker uses; None if only other members can tell
    next: Secret | None = None  # the new cookie of the rotation


def keyring(settings: Settings) -> Keyring:
    """Read the cookies that are valid now.

    The keyring file counts only if it lists the configured cookie, and only until that is the new one and in use.
    `settings.other_cookies` are accepted in either case: a command that cannot read the file gets a rotation's cookies
    that way.
    """
    configured = settings.cookie
    home = settings.paths.home
    listed = lines(home / KEYRING_FILE)
    if configured in listed:
        own = next((cookie for cookie in lines(home / COOKIE_FILE) if cookie in listed), configured)
        if not configured == own == listed[-1]:
            return Keyring(tuple(dict.fromkeys((own, *listed, *settings.other_cookies))), own, listed[-1])
    return Keyring(tuple(dict.fromkeys(filter(None, (configured, *settings.other_cookies)))))


def lines(path: Path) -> tuple[Secret, ...]:
    """Return the cookies in a file, one on each line. Empty if the file is missing or cannot be read."""
    try:
        with path.open("rb") as file:
            return tuple(Secret(cookie) for cookie in file.read(_BYTES_MAX).decode("ascii", "replace").split())
    except OSError:
        return ()
