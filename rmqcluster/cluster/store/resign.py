"""Signs Redis' values and history again at a cookie rotation, for members that will know only the new cookie."""

from collections.abc import Collection, Sequence

from rmqcluster.base.config.settings import Secret
from rmqcluster.cluster.store import events
from rmqcluster.cluster.store.contents import Contents


def values(s: Contents, cookie: Secret) -> None:
    """Rewrite each value in the reading `s` that another cookie has signed, and keep its TTL.

    The caller's write then signs them with `cookie`. Values in a later release's format are left alone.
    """
    for key, signer in s.signers.items():
        value = s.get(key) if signer != cookie and key not in s.newer else None
        if value is not None:
            s.put(key, value, s.seconds_left(key))


def history(newest_first: Sequence[events.Row], key: str, accepted: Collection[Secret], cookie: Secret) -> list[str]:
    """Return the arguments for `lua.REWRITE` that sign the stream's entries with `cookie`.

    The list is empty if no entry would change. An entry that none of the `accepted` cookies has signed stays as it is.
    """
    entry_arguments = []
    has_changes = False
    for row_id, old_fields in reversed(newest_first):
        fields = events.signed_again(old_fields or {}, key, accepted, cookie)
        has_changes |= fields != old_fields
        entry_arguments += [row_id, str(2 * len(fields)), *(text for pair in fields.items() for text in pair)]
    return [key, newest_first[0][0], *entry_arguments] if has_changes else []
