"""Signs again with the new cookie what outlasts a rotation, so that members that only know the new one can read it."""

from collections.abc import Collection, Sequence

from rmqcluster.base.config.settings import Secret
from rmqcluster.cluster.store import events
from rmqcluster.cluster.store.contents import Contents


def values(s: Contents, cookie: Secret) -> None:
    for key, signer in s.signers.items():
        value = s.get(key) if signer != cookie and key not in s.newer else None
        if value is not None:
            s.put(key, value, s.seconds_left(key))


def history(newest_first: Sequence[events.Row], key: str, accepted: Collection[Secret], cookie: Secret) -> list[str]:
    """Arguments for `lua.REWRITE`; none if nothing would change. An event that nobody has signed stays unsigned."""
    found, changes = [], False
    for row_id, given in reversed(newest_first):
        fields = events.signed_again(given or {}, key, accepted, cookie)
        changes |= fields != given
        found += [row_id, str(2 * len(fields)), *(text for pair in fields.items() for text in pair)]
    return [key, newest_first[0][0], *found] if changes else []
