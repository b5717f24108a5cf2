"""The settings for anybody to see: only the values of those that are listed here, so that a new one is masked."""

from collections.abc import Mapping

from rmqcluster.config import table
from rmqcluster.config.accounts import general
from rmqcluster.text import printable

MASK = "****"
VALUE_CHARACTERS = 400
HARMLESS = frozenset(
    setting.name
    for setting in (
        *(table.REDIS_HOST, table.REDIS_PORT, table.NODENAME, table.USE_LONGNAME, table.RABBITMQ_DIR),
        *(table.SIZE, table.PREFIX, table.HEARTBEAT, table.TTL, table.REDIS_WAIT, table.MASTER_WAIT, table.SETTLE),
        *(table.STOP, table.JOIN, table.HTTP_BIND, table.HTTP_PORT, table.HTTP_LOGIN_PORT),
        *(table.HTTP_HOSTS, table.SCHEDULER_ADDRESS, table.MANAGEMENT_PORT, table.FROZEN, table.PEER_TIMEOUT),
        *(table.DEFINITIONS, table.HOST_ID, table.LOG, table.NODE_PORT, table.EPMD_PORT, table.MNESIA_BASE),
        *(table.CONFIG_FILE, table.CONFIG_FILES, table.ADVANCED_CONFIG_FILE, table.ENABLED_PLUGINS),
        *(table.TLS, table.TLS_CA, table.TLS_CERT, table.TLS_KEY, table.AMQPS_PORT, table.MANAGEMENT_TLS_PORT),
        *(table.REDIS_TLS, table.VHOST, table.TASKS, table.ADVERTISED_HOST, table.ADVERTISED_STREAM_PORT),
    )
)


def masked(given: Mapping[str, str]) -> tuple[tuple[str, str | None], ...]:
    """Each setting of a member with its value or default; None if it has neither, `MASK` for what is not harmless.

    `given` are the variables with their texts. Accounts are listed if they are given.
    """
    rows = {one.name: one for one in table.SETTINGS if "<n>" not in one.name}
    accounts = {name.removesuffix("_FILE") for name in given if general(name)[0] != name and table.is_known(name)}
    names = (*rows, *sorted(accounts))
    return tuple((name, _value(name, given, rows[name].default if name in rows else None)) for name in names)


def _value(name: str, given: Mapping[str, str], default: str | None) -> str | None:
    text = given.get(name)
    if name in HARMLESS:
        return default if text is None else printable(text, VALUE_CHARACTERS)
    return MASK if text is not None or f"{name}_FILE" in given else None
