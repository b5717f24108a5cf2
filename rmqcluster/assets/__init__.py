"""The repository's files that an installed rmqcluster needs. They are links in a checkout, and copies in a wheel.

They have the same names below `ROOT` as at the top of the repository. In the members' image, `ROOT` has none of them.
"""

from pathlib import Path

ROOT = Path(__file__).resolve().parent


def is_checkout() -> bool:
    """Tell whether this package runs from a checkout of the repository, where `make` works."""
    return (ROOT / "compose.yml").is_symlink()
