"""Collects the problems that the checks find in the operator's configuration files, grouped by severity."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

from rmqcluster.errors import ConfigurationError


@dataclass(slots=True)
class Findings:
    """The results of the checks. Each is one line that gives the place, the cause and the fix.

    `refused` has what is expected to keep a member from starting. `mistakes` block a change of the configuration, but a
    member starts in spite of them and only warns: it may have run with that file for years, and an update of rmqcluster
    must not stop it. `warnings` block nothing. This class only collects them, and its users decide what to block.
    """

    refused: list[str] = field(default_factory=list)
    mistakes: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    of_plugins: list[str] = field(default_factory=list)  # the lines of `refused` that installing a plugin might fix

    @property
    def problems(self) -> list[str]:
        """The refusals and the mistakes, without duplicates."""
        return list(dict.fromkeys(self.refused + self.mistakes))

    @contextmanager
    def collecting(self, *, of_plugins: bool = False) -> Iterator[None]:
        """Record a ConfigurationError or PermissionError from the `with` block as a refusal, instead of raising it.

        One run can then report on every file. `of_plugins` says that a missing plugin may be the cause.
        """
        try:
            yield
        except ConfigurationError as error:
            self.refused += [line for line in str(error).splitlines() if line not in self.refused]
            self.of_plugins += str(error).splitlines() if of_plugins else ()
        except PermissionError as error:  # A directory on the way to a file is not accessible.
            self.refused.append(f"{error.filename}: {error.strerror}; the broker's user must be able to read it")
