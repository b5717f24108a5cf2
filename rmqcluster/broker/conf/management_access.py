"""Warns of the operator's settings that keep some commands from using the management API."""

from collections.abc import Iterator, Sequence

from rmqcluster.broker.conf.operator_conf import ConfSetting, find
from rmqcluster.broker.http import BASIC_AUTH_SETTING, PREFIX_SETTING

CONSEQUENCE = "`messages`, `purge`, `migrate`, `finalize` and an upgrade to another series need the management API"


def warnings(settings: Sequence[ConfSetting]) -> Iterator[str]:
    """These are no mistakes: the cluster and its clients work with them."""
    basic_auth = find(settings, BASIC_AUTH_SETTING)
    if basic_auth is not None and basic_auth.value == "true":
        yield _warning(basic_auth)
    prefix = find(settings, PREFIX_SETTING)
    if prefix is not None and prefix.value:
        yield _warning(prefix)


def _warning(setting: ConfSetting) -> str:
    return f"{setting.place}: {setting.shown} keeps some commands out. {CONSEQUENCE}; remove the line before them"
