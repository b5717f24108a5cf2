"""Builds the expressions that load our Erlang modules into a broker. `load.erl` is the other side."""

import base64
import hashlib
import re

from rmqcluster.broker.erlang import DIRECTORY, LOAD, called


class Modules:
    """A set of Erlang modules that a broker compiles and loads together, once.

    Their names end in a hash of their sources. So each release has its own, and none replaces code that a queue or
    another release's command is running. A name within quotes is left as it is, for what all releases must share.

    *Resident* modules keep their names, by which other members call them. Only the broker's own supervisor loads them,
    so a broker never meets two releases of them.
    """

    def __init__(self, main: str, *patterns: str, generated: str = "", is_resident: bool = False) -> None:
        """Read the files that match `patterns`, of which `main` is one module. `generated` is the text of one more.

        A supervisor has to do this at import time: once it has given up root, its own files may be unreadable.
        """
        sources = [path.read_text() for pattern in patterns for path in sorted(DIRECTORY.glob(f"{pattern}.erl"))]
        sources += [generated] if generated else []
        names = re.findall(r"^-module\((\w+)\)", "".join(sources), re.MULTILINE)
        self._name = re.compile(rf"""(?<!["'])\b({"|".join(names)})\b""")
        self._suffix = "" if is_resident else f"_{hashlib.sha256(''.join(sources).encode()).hexdigest()[:8]}"
        self.names = [self.renamed(name) for name in names]
        encoded = (base64.b64encode(self.renamed(source).encode()).decode() for source in sources)
        texts = ", ".join(f'base64:decode("{text}")' for text in encoded)
        self._load = called(LOAD, self.renamed(main), f"fun() -> [{texts}] end")

    def renamed(self, code: str) -> str:
        """Return `code` with the names that these modules have in a broker."""
        return self._name.sub(rf"\1{self._suffix}", code)

    def run(self, code: str) -> str:
        """Return the Erlang that loads the modules if the broker lacks them, and then evaluates `code`."""
        return f"begin {self._load}, {self.renamed(code)} end"
