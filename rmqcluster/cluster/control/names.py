"""Resolves a node by its full name, its host, its short name, or the number at its end."""

from collections.abc import Iterable

from rmqcluster.base.text import is_node_name
from rmqcluster.cluster.status.format import shown
from rmqcluster.errors import WrongArgument


def resolve(text: str, known: Iterable[str]) -> str:
    """The one known node that `text` means: `rabbit@rabbitmq2`, `rabbitmq2`, `2`. Raises WrongArgument."""
    names = sorted(known)
    if text in names:
        return text
    found = [name for name in names if text in _calls(name)]
    if len(found) == 1:
        return found[0]
    listed = ", ".join(shown(name, 120) for name in found or names) or "none"
    what = "matches more than one node" if found else "matches no known node"
    raise WrongArgument(f"{shown(text, 120)!r} {what}; {'these' if found else 'known'}: {listed}")


def resolve_any(text: str, known: Iterable[str]) -> str:
    """Like `resolve`, but a full node name need not be known: its node may have left."""
    return text if is_node_name(text) else resolve(text, known)


def _calls(node: str) -> set[str]:
    """All names that mean a node; its first part alone may be shared by all, and then means none."""
    first, _, host = node.partition("@")
    label = host.partition(".")[0]
    short = first if label in ("", "localhost") else label
    number = short[len(short.rstrip("0123456789")) :]
    return {host, label, first, short, number} - {""}
