"""Warns about settings in the operator's rabbitmq.conf that keep some commands from using the management API."""

from collections.abc import Iterator, Sequence

from rmqcluster.broker.conf.operator_conf import ConfSetting, find
from rmqcluster.broker.http import BASIC_AUTH_SETTING, PREFIX_SETTING

CONSEQUENCE = "`messages`, `purge`, `migrate`, `finalize` and an upgrade to another series need the management API"


def warnings(settings: Sequence[ConfSetting]) -> Iterator[str]:
    """Yield a warning if the settings turn off Basic authentication, or give the management API a path prefix.

    Neither counts as a mistake, because the cluster and its clients work all the same.
    """
    basic_auth = find(settings, BASIC_AUTH_SETTING)
    if basic_auth is not None and basic_auth.value == "true":
        yield _warning(basic_auth)
    prefix = find(settings, PREFIX_SETTING)
    if prefix is not None and prefix.value:
        yield _warning(prefix)


def _warning(setting: ConfSetting) -> str:
    return f"{setting.place}: {setting.shown} keeps some commands out. {CONSEQUENCE}; remove the line before them"
