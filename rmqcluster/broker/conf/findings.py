"""What the checks of the operator's files find, by how much it matters."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

from rmqcluster.errors import ConfigurationError


@dataclass(slots=True)
class Findings:
    """One line each, with place, cause and fix.

    No member starts with something `refused`. `mistakes` are refused before a change, but a member starts with them
    and warns: it may have run with that file for years, and an update must not stop it.
    """

    refused: list[str] = field(default_factory=list)
    mistakes: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    of_plugins: list[str] = field(default_factory=list)  # those of `refused` that another plugin may cure

    @property
    def problems(self) -> list[str]:
        return list(dict.fromkeys(self.refused + self.mistakes))

    @contextmanager
    def collecting(self, *, of_plugins: bool = False) -> Iterator[None]:
        """Note a refusal and continue after the block, so that one run reports on every file."""
        try:
            yield
        except ConfigurationError as error:
            self.refused += [line for line in str(error).splitlines() if line not in self.refused]
            self.of_plugins += str(error).splitlines() if of_plugins else ()
        except PermissionError as error:  # of a directory on the way to a file
            self.refused.append(f"{error.filename}: {error.strerror}; the broker's user must be able to read it")
