"""Turns an action's reads and changes into the arguments of the script `lua.WRITE`, and signs the values."""

from collections.abc import Mapping

from rmqcluster.base.config.settings import Secret
from rmqcluster.cluster.core.records import Event
from rmqcluster.cluster.store import codec, events
from rmqcluster.cluster.store.contents import Add, Change, Contents, Delete, Put, Remove
from rmqcluster.cluster.store.reader import ANOTHER_TYPE, DECODERS, SETS


def arguments(s: Contents, prints: Mapping[str, str], cookie: Secret) -> list[str]:
    """Return the arguments of `lua.WRITE` for the action that was carried out on the reading `s`.

    First come the conditions. `prints` has each key's fingerprint at the time of the reading. A key whose value the
    action read must still have that fingerprint; for other keys that it looked at, only their presence must be the
    same. Then come the Redis commands that make the changes.
    """
    set_keys = {getattr(s.keys, name) for name in SETS}
    script_arguments = [str(len(s.looked_at))]
    for key, value_matters in s.looked_at.items():
        fingerprint = prints.get(key, "")
        if value_matters:
            kind = "text"
            expected = fingerprint
        else:
            kind = "presence"
            expected = "there" if fingerprint else ""
        if key in set_keys:
            kind = "names"
        script_arguments += [kind, key, expected]
    # SADD would fail on a key of another Redis type, so such a key is deleted first.
    for key in sorted(set_keys & {change.key for change in s.changes if isinstance(change, Add)}):
        if prints.get(key) == ANOTHER_TYPE:
            script_arguments += ["DEL", "1", key]
    for change in s.changes:
        command, *command_arguments = _command(change, s, cookie)
        script_arguments += [command, str(len(command_arguments)), *command_arguments]
    return script_arguments


def _command(change: Change, contents: Contents, cookie: Secret) -> list[str]:
    """Return the Redis command that makes one change, followed by its arguments."""
    match change:
        case Put(key, value, seconds):
            expiry = [] if seconds is None else ["PX", str(max(1, int(seconds * 1000)))]
            until = None if seconds is None else contents.clock() + seconds
            return ["SET", key, _text(key, value, until, cookie), *expiry]
        case Delete(key):
            return ["DEL", key]
        case Add(key, name):
            return ["SADD", key, name]
        case Remove(key, name):
            return ["SREM", key, name]
        case Event():
            return ["XADD", contents.keys.events, *events.to_fields(change, contents.keys.events, cookie)]


def _text(key: str, value: codec.Signed, until: float | None, cookie: Secret) -> str:
    """Return the text to store: signed JSON if the key is a signed one, and otherwise the plain value."""
    is_signed = key.rpartition(":")[2] in DECODERS
    return codec.sign(key, value, until, cookie) if is_signed else str(value)
