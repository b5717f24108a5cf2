"""Builds the expressions that load our Erlang modules into a broker, and call them. `load.erl` is the other side.

A module's name in a broker ends in a hash of its source and of all that it needs. So each release has its own, and none
replaces code that a queue or another release's command is running. A name within quotes is left as it is, for what all
releases must share, such as a lock.

The modules in RESIDENT_DIRECTORIES keep their names, by which other members call them. Only the broker's own supervisor
loads them, so a broker never meets two releases of them, and no module of another directory brings them along.
"""

import base64
import hashlib
import re
import zlib
from collections.abc import Iterable
from dataclasses import dataclass
from functools import cache

from rmqcluster.broker.erlang import DIRECTORY, LOAD, called, json_answer

RESIDENT_DIRECTORIES = frozenset({"deliveries", "gate", "janitor", "purges", "queue_types", "stale"})
_PATHS = {path.stem: path for path in DIRECTORY.glob("*/rmqcluster_*.erl")}
# Strings, quoted atoms and characters are matched only so that nothing inside them is.
_TOKEN = re.compile(r""""(?:\\.|[^"\\])*"|'[^']*'|\$\\?.|(?P<comment>%.*)|(?P<name>\brmqcluster_\w+)""")


@dataclass(frozen=True, slots=True)
class _Source:
    """A module's text without comments, the names in it, and its directory if it is resident."""

    text: str
    mentions: frozenset[str]
    residence: str | None

    @classmethod
    def of(cls, text: str, residence: str | None = None) -> "_Source":
        code = _TOKEN.sub(lambda token: "" if token["comment"] else token[0], text)
        return cls(code, frozenset(name for _, name in _TOKEN.findall(code) if name), residence)


@cache
def _read(name: str) -> _Source:
    path = _PATHS[name]
    return _Source.of(path.read_text(), path.parent.name if path.parent.name in RESIDENT_DIRECTORIES else None)


class Modules:
    """Some Erlang modules, and all that they need. A broker compiles those that it lacks, once."""

    def __init__(self, main: str, *others: str, generated: Iterable[str] = ()) -> None:
        """Read these modules' files. `generated` are the texts of modules that have no file.

        A supervisor has to do this at import time: once it has given up root, its own files may be unreadable.
        """
        self._main = main
        self._generated = {re.findall(r"-module\((\w+)\)", text)[0]: _Source.of(text) for text in generated}
        needs = {name: self._needs(name) for name in self._needs(main, *others)}
        self._names = {name: self._name_in_broker(name, needed) for name, needed in needs.items()}
        self.names = list(self._names.values())
        self._load = called(LOAD, f"[{', '.join(self._row(name, needed) for name, needed in needs.items())}]")

    def call(self, function: str, *arguments: str | int) -> str:
        """Return the complete expression that calls a function of the main module, as `json_answer` does.

        The arguments are Erlang source: pass values with `as_json`.
        """
        return json_answer(self.run(called(f"{self._main}:{function}", *arguments)))

    def run(self, code: str) -> str:
        """Return the Erlang that loads the modules if the broker lacks them, and then evaluates `code`."""
        return f"begin {self._load}, {self.renamed(code)} end"

    def renamed(self, code: str) -> str:
        """Return `code` with the names that these modules have in a broker."""
        return _TOKEN.sub(lambda token: self._names.get(token["name"], token[0]), code)

    def _source(self, name: str) -> _Source:
        return self._generated.get(name) or _read(name)

    def _needs(self, *names: str) -> list[str]:
        """Return these modules, and all that they name directly or through others, sorted."""
        needed, unread = set(names), list(names)
        while unread:
            source = self._source(unread.pop())
            for name in source.mentions - needed:
                is_module = name in _PATHS or name in self._generated
                if is_module and self._source(name).residence in (None, source.residence):
                    needed.add(name)
                    unread.append(name)
        return sorted(needed)

    def _name_in_broker(self, name: str, needed: list[str]) -> str:
        if self._source(name).residence:
            return name
        texts = "".join(self._source(other).text for other in needed)
        return f"{name}_{hashlib.sha256(texts.encode()).hexdigest()[:8]}"

    def _row(self, name: str, needed: list[str]) -> str:
        """Return what `load.erl` takes for one module."""
        needed_names = ", ".join(self._names[other] for other in needed)
        return f'{{{self._names[name]}, [{needed_names}], "{_packed(self.renamed(self._source(name).text))}"}}'


@cache
def _packed(text: str) -> str:
    return base64.b64encode(zlib.compress(text.encode())).decode()
