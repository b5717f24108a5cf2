"""Access to any virtual host for the length of a command, through an account of its own.

The administrator may have no permissions there, and may not publish under another's `user_id`. Its own account is never
changed. A command that is killed leaves an account whose password nobody knows; the next one removes it.
"""

import re
import secrets
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from datetime import UTC, datetime

from rmqcluster.base.config.settings import Secret
from rmqcluster.base.text import printable
from rmqcluster.broker.account import HASHING_ALGORITHM, password_hash
from rmqcluster.broker.admin.admin_api import explained
from rmqcluster.broker.http import ManagementClient, StatusError, api_path
from rmqcluster.client.servers import Servers
from rmqcluster.cluster.core.queues.helpers import MOVER_ACCOUNT, MOVER_EXCHANGE
from rmqcluster.errors import RmqclusterError, WrongArgument
from rmqcluster.operate.broker_choice import administrator, member_servers
from rmqcluster.operate.session import Session

ACCOUNT = re.compile(rf"{MOVER_ACCOUNT}(\d+)-[0-9a-f]{{8}}")
TAGS = "impersonator,policymaker"
CONNECT_SECONDS = 10  # an older account without a connection is left over


@dataclass(frozen=True, slots=True)
class VhostAccess:
    user: str
    servers: Servers  # all members
    api: ManagementClient  # with this account: it may read and change queues, bindings and policies there
    admin: ManagementClient
    nodes: tuple[str, ...] = ()  # in the order of `servers`

    def near(self, node: object) -> Servers:
        """The same, and a connection that is opened at once tries this member first: it saves each message a hop."""
        servers = self.servers.but(self.servers.listed)
        if node in self.nodes and len(self.nodes) == len(servers.listed):
            for name, server in zip(self.nodes, servers.listed, strict=True):
                if name != node:
                    servers.failed(server)
        return servers


@contextmanager
def vhost_access(session: Session, vhost: str) -> Iterator[VhostAccess]:
    """Connect at once, and keep a connection. Raises WrongArgument if there is no such virtual host."""
    admin = administrator(session)
    if vhost not in (row["name"] for row in admin.rows("/api/vhosts?disable_stats=true&columns=name")):
        raise WrongArgument(f"there is no virtual host {printable(vhost)}")
    user, password = f"{MOVER_ACCOUNT}{_now()}-{secrets.token_hex(4)}", Secret(secrets.token_urlsafe(32))
    account = {"password_hash": password_hash(password), "hashing_algorithm": HASHING_ALGORITHM, "tags": TAGS}
    members = member_servers(session)
    servers = members.but(replace(one, user=user, password=password.value, vhost=vhost) for one in members.listed)
    access = VhostAccess(user, servers, replace(admin, user=user, password=password), admin, tuple(session.brokers))
    try:
        with explained(admin.address, "RabbitMQ refused an account for this command"):
            admin.send("PUT", api_path("users", user), account)
            admin.send("PUT", api_path("permissions", vhost, user), dict.fromkeys(("configure", "write", "read"), ".*"))
        with suppress(RmqclusterError):  # leftovers do no harm
            _sweep(access, vhost)
        yield access
    finally:
        with suppress(RmqclusterError):  # the next command removes it
            _sweep(access, vhost, is_done=True)
        with suppress(RmqclusterError):
            administrator(session).send("DELETE", api_path("users", user))


def _sweep(access: VhostAccess, vhost: str, *, is_done: bool = False) -> None:
    """Remove the accounts of commands that were killed, and their exchanges in this virtual host."""
    admin, live = access.admin, set() if is_done else {access.user}
    exchanges = access.api.rows(api_path("exchanges", vhost) + "?disable_stats=true&columns=name")
    for user in (str(row["name"]) for row in admin.rows("/api/users?columns=name")):
        if user != access.user and (made := ACCOUNT.fullmatch(user)):
            if _now() - int(made[1]) < CONNECT_SECONDS or admin.get(api_path("connections", "username", user)):
                live.add(user)
            else:
                with suppress(StatusError):  # another command was quicker
                    admin.send("DELETE", api_path("users", user))
    for name in (str(row["name"]) for row in exchanges):
        owner = name.removeprefix(MOVER_EXCHANGE).rpartition(".")[0]
        if name.startswith(MOVER_EXCHANGE) and ACCOUNT.fullmatch(owner) and owner not in live:
            with suppress(StatusError):
                access.api.send("DELETE", api_path("exchanges", vhost, name))


def _now() -> int:
    """Clocks that differ only keep a leftover longer, or fail a command that is just beginning."""
    return int(datetime.now(UTC).timestamp())
