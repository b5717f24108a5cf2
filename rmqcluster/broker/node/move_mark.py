"""The mark on a copy of a member's data that must not start, because the member is moving between two hosts."""

import json
from dataclasses import asdict, dataclass
from pathlib import Path

from rmqcluster.base.atomic import write_file
from rmqcluster.base.commands import UP
from rmqcluster.base.strict_json import parse_json
from rmqcluster.errors import ConfigurationError, IdentityRefused

FILE_NAME = "rmqcluster-moving"  # in the base directory of the data


@dataclass(frozen=True, slots=True)
class MoveMark:
    """Says that the member has left this copy, or else that the copy is still arriving.

    Both ends get the same `token` once the arriving copy is complete.
    """

    has_left: bool = False
    token: str = ""

    @classmethod
    def read(cls, base: Path) -> "MoveMark | None":
        """Return the mark in this directory, or None if there is none. An unreadable one is an error."""
        path = base / FILE_NAME
        try:
            record = parse_json(path.read_bytes())
            return cls(bool(record["has_left"]), str(record["token"]))
        except (FileNotFoundError, NotADirectoryError):
            return None
        except OSError as error:
            raise ConfigurationError(
                f"{path} cannot be read: {error.strerror}. Check its disk and its owner"
            ) from error
        except (ValueError, KeyError, TypeError) as error:
            raise IdentityRefused(
                f"{path} cannot be parsed ({error}), so it is unknown whether the member has moved away from here. "
                "Delete that file only if no other host has its data"
            ) from error

    def write(self, base: Path) -> None:
        write_file(base / FILE_NAME, json.dumps(asdict(self)).encode() + b"\n", 0o644)


def refuse_marked(base: Path) -> None:
    """Raise IdentityRefused if the data in this directory is not the member's valid copy."""
    if (mark := MoveMark.read(base)) is None:
        return
    what = "an old copy: the member has moved to another host" if mark.has_left else "a copy from an unfinished move"
    raise IdentityRefused(f"{base} has {what}. Name the host that the member is to run on, and type:  {UP}")
