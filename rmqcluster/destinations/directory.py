"""A directory as destination: a local volume, or a file system that all hosts mount. Pure."""

from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Self

from rmqcluster.destinations.destination import BackupDestination


@dataclass(frozen=True, slots=True)
class DirectoryDestination(BackupDestination):
    START = "/"
    FORM = "the absolute path of a directory"

    path: Path

    def __str__(self) -> str:
        return str(self.path)

    @classmethod
    def parse(cls, address: str, _settings: Mapping[str, str], _source: str) -> Self:
        return cls(Path(address))

    @property
    def server(self) -> None:
        return None
