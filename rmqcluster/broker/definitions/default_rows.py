"""The rows that RABBITMQ_DEFAULT_USER adds to a new cluster: its account, its vhost and its permissions. Pure.

As with the official image, they are created once, and belong to the operator from then on. They are in no stamp or
record, and never count as leftovers.
"""

from collections.abc import Iterator

from rmqcluster.base.config.policy import MONITOR_USER
from rmqcluster.base.config.settings import Account
from rmqcluster.broker.definitions import wanted_rows
from rmqcluster.broker.definitions.desired import with_hash
from rmqcluster.broker.definitions.rows import Row
from rmqcluster.broker.definitions.wanted_rows import Wanted


def default_rows(account: Account, wanted: Wanted) -> Iterator[tuple[str, Row]]:
    """Yield the section and row of all that this account needs, to be imported after `wanted`.

    It gets full permissions in every wanted vhost, not only in its own. If `wanted` has an account of the same name,
    that one wins, and nothing is yielded.
    """
    if any(row["name"] == account.name for row in wanted.of("users")):
        return
    vhosts = [row["name"] for row in wanted.of("vhosts")]
    if account.vhost not in vhosts:
        metadata = {wanted_rows.DEFAULT_TYPE: "quorum"} if wanted.is_quorum(account.vhost) else {}
        yield "vhosts", {"name": account.vhost, "metadata": metadata}
        # Give the new vhost what every vhost gets, by copying it from the first one.
        for section, row in wanted.rows.values():
            is_in_every_vhost = wanted_rows.is_ours(section, row) or row.get("user") == MONITOR_USER
            if is_in_every_vhost and row["vhost"] == vhosts[0]:
                yield section, {**row, "vhost": account.vhost}
        vhosts.append(account.vhost)
    yield "users", with_hash({"name": account.name, "password": account.password.value, "tags": [str(account.rights)]})
    for vhost in vhosts:
        yield "permissions", {"user": account.name, "vhost": vhost, "configure": ".*", "write": ".*", "read": ".*"}
