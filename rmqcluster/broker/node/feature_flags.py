"""The feature flags that are enabled on a disk, read without a broker: RabbitMQ keeps them as a list of atoms."""

import re
from functools import lru_cache
from pathlib import Path

_BYTES_MAX = 16 * 1024
_FLAGS_MAX = 200  # they are announced; 4.3 has about 35
_ATOM = re.compile(r"'?([\w.@-]{1,100})'?", re.ASCII)


def read_flags(path: Path) -> frozenset[str] | None:
    """None if the file is missing or incomplete: RabbitMQ does not write it atomically."""
    try:
        with path.open("rb") as file:
            return _parse(file.read(_BYTES_MAX))
    except OSError:
        return None


@lru_cache(maxsize=1)
def _parse(content: bytes) -> frozenset[str] | None:
    text = "".join(re.sub(r"%.*", "", content.decode(errors="replace").removeprefix("\ufeff")).split())
    if not (text.startswith("[") and text.endswith("].")):
        return None
    atoms = [_ATOM.fullmatch(atom) for atom in text[1:-2].split(",") if atom]
    return frozenset(atom[1] for atom in atoms if atom) if all(atoms) and len(atoms) <= _FLAGS_MAX else None
