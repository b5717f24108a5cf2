"""Finds the node that an operator means by its full name, its host, its short name, or the number at its end."""

from collections.abc import Iterable

from rmqcluster.base.text import is_node_name
from rmqcluster.cluster.status.format import shown
from rmqcluster.errors import WrongArgument


def resolve(text: str, known: Iterable[str]) -> str:
    """Return the one node in `known` that `text` means, such as "rabbit@rabbitmq2" for "rabbitmq2" or "2".

    Raises WrongArgument if `text` matches no node, or several.
    """
    names = sorted(known)
    if text in names:
        return text
    matches = [name for name in names if text in _aliases(name)]
    if len(matches) == 1:
        return matches[0]
    candidates = ", ".join(shown(name, 120) for name in matches or names) or "none"
    problem = "matches more than one node" if matches else "matches no known node"
    raise WrongArgument(f"{shown(text, 120)!r} {problem}; {'these' if matches else 'known'}: {candidates}")


def resolve_any(text: str, known: Iterable[str]) -> str:
    """Resolve `text` like `resolve`, but accept any full node name, since its node may have left the cluster."""
    return text if is_node_name(text) else resolve(text, known)


def _aliases(node: str) -> set[str]:
    """Return the short names by which an operator may call this node.

    Among them is the part before the "@". All nodes may share that, in which case `resolve` finds it ambiguous.
    """
    prefix, _, host = node.partition("@")
    if host.replace(".", "").isdecimal():  # an IP address, whose first part is no name
        # Members 1 to 3 often have addresses such as .11 to .13. A position would not do: it shifts when one leaves.
        numbers = {_final_number(prefix)} if _final_number(prefix) else {_final_number(host), host[-1]}
        return {host, prefix, *numbers} - {""}
    short_host = host.partition(".")[0]
    short_name = prefix if short_host in ("", "localhost") else short_host
    return {host, short_host, prefix, short_name, _final_number(short_name)} - {""}


def _final_number(text: str) -> str:
    return text[len(text.rstrip("0123456789")) :]
