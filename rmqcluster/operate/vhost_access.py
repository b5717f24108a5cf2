"""Gives a command access to any virtual host, through a temporary account.

The administrator may have no permissions there, and may not publish under another account's `user_id`. The
administrator's own account is never changed. A command that is killed leaves an account whose password nobody knows.
A later use of `vhost_access` removes it, once it is CONNECT_SECONDS old and has no connection.
"""

import re
import secrets
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from datetime import UTC, datetime

from rmqcluster.access.broker_choice import administrator, member_servers
from rmqcluster.access.session import Session
from rmqcluster.base.config.settings import Secret
from rmqcluster.base.suggestions import did_you_mean
from rmqcluster.base.text import printable
from rmqcluster.broker.account import HASHING_ALGORITHM, password_hash
from rmqcluster.broker.admin.admin_api import explained
from rmqcluster.broker.http import ManagementClient, StatusError, api_path
from rmqcluster.client.servers import Servers
from rmqcluster.cluster.core.queues.helpers import MOVER_ACCOUNT, MOVER_EXCHANGE
from rmqcluster.errors import RmqclusterError, WrongArgument

ACCOUNT = re.compile(rf"{MOVER_ACCOUNT}(\d+)-[0-9a-f]{{8}}")  # the number is when it was created, in Unix seconds
TAGS = "impersonator,policymaker"
CONNECT_SECONDS = 10  # an account that is older than this and has no connection was left behind


@dataclass(frozen=True, slots=True)
class VhostAccess:
    """The temporary account, with its AMQP servers and its client for the management API."""

    user: str
    servers: Servers  # all members
    api: ManagementClient  # as this account, which may read and change the vhost's queues, bindings and policies
    admin: ManagementClient
    nodes: tuple[str, ...] = ()  # in the order of `servers`

    def near(self, node: object) -> Servers:
        """Return the servers so that a connection tries this member first, which saves each message a hop.

        The others are only marked as failed, which lasts a second, so connect at once.
        """
        servers = self.servers.with_servers(self.servers.listed)
        if node in self.nodes and len(self.nodes) == len(servers.listed):
            for name, server in zip(self.nodes, servers.listed, strict=True):
                if name != node:
                    servers.failed(server)
        return servers


@contextmanager
def vhost_access(session: Session, vhost: str) -> Iterator[VhostAccess]:
    """Create a temporary account with all permissions in `vhost`, and delete it after the block.

    Connect at once and keep a connection open, or another command takes the account for a leftover and deletes it.
    Raises WrongArgument if there is no such virtual host.
    """
    admin = administrator(session)
    vhosts = [row["name"] for row in admin.rows("/api/vhosts?disable_stats=true&columns=name")]
    if vhost not in vhosts:
        raise WrongArgument(f"there is no virtual host {printable(vhost)}{did_you_mean(vhost, vhosts)}")
    user = f"{MOVER_ACCOUNT}{_now()}-{secrets.token_hex(4)}"
    password = Secret(secrets.token_urlsafe(32))
    account = {"password_hash": password_hash(password), "hashing_algorithm": HASHING_ALGORITHM, "tags": TAGS}
    members = member_servers(session)
    servers = members.with_servers(
        replace(server, user=user, password=password.value, vhost=vhost) for server in members.listed
    )
    access = VhostAccess(user, servers, replace(admin, user=user, password=password), admin, tuple(session.brokers))
    try:
        with explained(admin.address, "RabbitMQ refused an account for this command"):
            admin.send("PUT", api_path("users", user), account)
            admin.send("PUT", api_path("permissions", vhost, user), dict.fromkeys(("configure", "write", "read"), ".*"))
        with suppress(RmqclusterError):  # leftovers do no harm
            _sweep(access, vhost)
        yield access
    finally:
        with suppress(RmqclusterError):  # otherwise the next command cleans up
            _sweep(access, vhost, is_done=True)
        with suppress(RmqclusterError):
            administrator(session).send("DELETE", api_path("users", user))


def _sweep(access: VhostAccess, vhost: str, *, is_done: bool = False) -> None:
    """Remove the accounts of commands that were killed, and their exchanges in this virtual host.

    With `is_done`, this command's own exchanges are removed too.
    """
    admin = access.admin
    live_accounts = set() if is_done else {access.user}
    exchanges = access.api.rows(api_path("exchanges", vhost) + "?disable_stats=true&columns=name")
    for user in (str(row["name"]) for row in admin.rows("/api/users?columns=name")):
        if user != access.user and (match := ACCOUNT.fullmatch(user)):
            if _now() - int(match[1]) < CONNECT_SECONDS or admin.get(api_path("connections", "username", user)):
                live_accounts.add(user)
            else:
                with suppress(StatusError):  # another command was quicker
                    admin.send("DELETE", api_path("users", user))
    for name in (str(row["name"]) for row in exchanges):
        owner = name.removeprefix(MOVER_EXCHANGE).rpartition(".")[0]
        if name.startswith(MOVER_EXCHANGE) and ACCOUNT.fullmatch(owner) and owner not in live_accounts:
            with suppress(StatusError):
                access.api.send("DELETE", api_path("exchanges", vhost, name))


def _now() -> int:
    """Return the time in Unix seconds, for the names of accounts.

    If hosts' clocks differ, a leftover is only kept longer, or a command that is just beginning fails.
    """
    return int(datetime.now(UTC).timestamp())
