"""The changes of an action as arguments for the writing script, each value signed."""

from collections.abc import Mapping

from rmqcluster.base.config.settings import Secret
from rmqcluster.cluster.core.records import Event
from rmqcluster.cluster.store import codec, events
from rmqcluster.cluster.store.contents import Add, Change, Contents, Delete, Put, Remove
from rmqcluster.cluster.store.reader import ANOTHER_TYPE, DECODERS, SETS


def arguments(s: Contents, prints: Mapping[str, str], cookie: Secret) -> list[str]:
    """For `lua.WRITE`: what has to be unchanged, and what to change then."""
    sets = {getattr(s.keys, name) for name in SETS}
    found = [str(len(s.looked_at))]
    for key, counts in s.looked_at.items():
        fingerprint = prints.get(key, "")
        kind = "names" if key in sets else "text" if counts else "presence"
        found += [kind, key, fingerprint if counts else "there" if fingerprint else ""]
    for key in sorted(sets & {change.key for change in s.changes if isinstance(change, Add)}):
        if prints.get(key) == ANOTHER_TYPE:
            found += ["DEL", "1", key]
    for change in s.changes:
        command, *given = _command(change, s, cookie)
        found += [command, str(len(given)), *given]
    return found


def _command(change: Change, s: Contents, cookie: Secret) -> list[str]:
    match change:
        case Put(key, value, seconds):
            ends = [] if seconds is None else ["PX", str(max(1, int(seconds * 1000)))]
            return ["SET", key, _text(key, value, None if seconds is None else s.clock() + seconds, cookie), *ends]
        case Delete(key):
            return ["DEL", key]
        case Add(key, name):
            return ["SADD", key, name]
        case Remove(key, name):
            return ["SREM", key, name]
        case Event():
            return ["XADD", s.keys.events, *events.to_fields(change, s.keys.events, cookie)]


def _text(key: str, value: codec.Signed, until: float | None, cookie: Secret) -> str:
    signed = key.rpartition(":")[2] in DECODERS
    return codec.sign(key, value, until, cookie) if signed else str(value)
