"""The accounts with which a command may log in to a management API, and how it tries them in turn."""

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from rmqcluster.base.config.settings import Rights, Secret, Settings
from rmqcluster.broker.account import MONITOR_USER, monitor_passwords
from rmqcluster.broker.http import ApiClosed, ManagementClient
from rmqcluster.errors import BrokerRefused

Logins = Sequence[tuple[str, Secret]]  # each a user and a password


def administrator_logins(settings: Settings) -> Logins:
    """One, or none if no administrator is configured here."""
    admins = (account for account in settings.known_accounts if account.rights is Rights.ADMINISTRATOR)
    return [(admin.name, admin.password) for admin in admins][:1]


def monitor_logins(settings: Settings) -> Logins:
    """Several, because its password follows the cookie; none without a cookie."""
    return [(MONITOR_USER, password) for password in monitor_passwords(settings)]


def get_with(logins: Logins, client: ManagementClient, path: str) -> Any:
    """The next login is tried only if the broker refuses one: a broker that hangs is waited for once."""
    refusal = BrokerRefused("neither RABBITMQ_ERLANG_COOKIE nor MQ_ADMIN_USER is configured here")
    for user, password in logins:
        try:
            return replace(client, user=user, password=password).get(path)
        except ApiClosed:
            raise
        except BrokerRefused as error:
            refusal = error
    raise refusal
