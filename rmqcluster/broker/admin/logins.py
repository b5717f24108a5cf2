"""Lists the accounts with which a command may log in to a management API, and tries them in turn."""

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from rmqcluster.base.config.settings import Rights, Secret, Settings
from rmqcluster.broker.account import MONITOR_USER, monitor_passwords
from rmqcluster.broker.http import ApiClosed, ManagementClient
from rmqcluster.errors import BrokerRefused

Logins = Sequence[tuple[str, Secret]]  # pairs of user name and password


def administrator_logins(settings: Settings) -> Logins:
    """Return the administrator's login as a list of one, or an empty list if none is configured here."""
    admins = (account for account in settings.known_accounts if account.rights is Rights.ADMINISTRATOR)
    return [(admin.name, admin.password) for admin in admins][:1]


def monitor_logins(settings: Settings) -> Logins:
    """Return the logins of the monitoring account, or an empty list if no cookie is configured here.

    Its password is derived from the cookie, so there are several candidates during a cookie rotation.
    """
    return [(MONITOR_USER, password) for password in monitor_passwords(settings)]


def get_with(logins: Logins, client: ManagementClient, path: str) -> Any:
    """GET `path` with the first of `logins` that the broker accepts. Raises BrokerRefused if it accepts none.

    The next login is tried after any BrokerRefused except ApiClosed, so also after HTTP 404 or a failure of TLS. Any
    other error is raised at once, so a broker that hangs is waited for only once.
    """
    refusal = BrokerRefused("neither RABBITMQ_ERLANG_COOKIE nor MQ_ADMIN_USER is configured here")
    for user, password in logins:
        try:
            return replace(client, user=user, password=password).get(path)
        except ApiClosed:
            raise
        except BrokerRefused as error:
            refusal = error
    raise refusal
