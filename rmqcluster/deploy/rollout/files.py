"""What a plan has to know of configuration files: what changed, without a secret, and what they permit. Pure."""

from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from rmqcluster.base.config import table
from rmqcluster.base.config.sources import Reader
from rmqcluster.broker.conf import operator_conf, overrides, plugins
from rmqcluster.broker.conf.operator_conf import ConfSetting
from rmqcluster.deploy.rollout.model import PluginChange
from rmqcluster.errors import ConfigurationError

_PERMIT = "deprecated_features.permit."
# A denial is a feature flag, which a starting broker takes from its peers. From 4.3.2 on, it lifts theirs instead.
_STAYS_DENIED = "before RabbitMQ 4.3.2, a denied feature stays denied until all members are stopped together"
_GRACE_PERIOD = (
    "clients of a lost host now wait that long, and a shorter stall costs nothing. Up to rmqcluster 0.15.0 "
    "the default was 1.5; set that to keep it"
)


def file_differences(name: str, before: bytes | None, after: bytes) -> list[str]:
    """Never empty: the caller knows that it has changed."""
    if before is None:
        return [f"{name}: added"]
    found: list[str] = []
    with suppress(ConfigurationError):  # in a file that cannot be parsed, any line may be part of a secret
        if name.endswith(".conf"):
            found = _changed_settings(_settings(name, before), _settings(name, after))
        elif name == "enabled_plugins":
            found = _changed_plugins(_plugins(name, before), _plugins(name, after))
    return [f"{name}: {line}" for line in found or ["changed"]]


def setting_notes(name: str, wanted: str) -> list[str]:
    """What a plan adds to the line of a variable that changes to this value."""
    if (name, wanted) == (table.PEER_TIMEOUT.name, table.PEER_TIMEOUT.default):
        return [f"{name}: {_GRACE_PERIOD}"]
    if name != table.TRANSIENT_QUEUES.name:
        return []
    is_permitted = Reader({name: wanted}, None, lenient=False).optional(table.TRANSIENT_QUEUES)
    return [f"{name}: {_STAYS_DENIED}"] if is_permitted else []


def plugin_change(before: bytes | None, after: bytes) -> PluginChange:
    """Between two versions of `enabled_plugins`. Their mistakes are left to validation."""
    try:
        was, now = (frozenset(_plugins("enabled_plugins", content)) for content in (before or b"", after))
    except ConfigurationError:
        return PluginChange()
    return PluginChange(was - now, now)


def permitted_features(conf: str | bytes, variables: Mapping[str, str] | None = None) -> frozenset[str]:
    """The deprecated features that this `rabbitmq.conf` and these settings permit. Mistakes are left to validation."""
    try:
        found = _settings("rabbitmq.conf", conf.encode() if isinstance(conf, str) else conf)
    except ConfigurationError:
        return frozenset()
    allowed = [key for key, one in found.items() if one.value == "true"]
    is_set = Reader(variables or {}, None, lenient=False).optional(table.TRANSIENT_QUEUES)
    if is_set and overrides.TRANSIENT_QUEUES not in found:
        allowed.append(overrides.TRANSIENT_QUEUES)
    return frozenset(key.removeprefix(_PERMIT) for key in allowed if key.startswith(_PERMIT))


def _settings(name: str, content: bytes) -> dict[str, ConfSetting]:
    found = operator_conf.written_in(Path(name), content)
    if unclosed := next((one for one in found if one.value.startswith("'")), None):  # its further lines look like keys
        raise ConfigurationError(f"{unclosed.place}: the quotes are not closed. Correct it.")
    return {one.key: one for one in found}


def _changed_settings(old: dict[str, ConfSetting], new: dict[str, ConfSetting]) -> list[str]:
    found = []
    for key in sorted(old.keys() | new.keys()):
        both = old.get(key), new.get(key)
        was, now = (_value(setting) if setting else overrides.unset_in_words(key) for setting in both)
        if was != now:
            found.append(f"{key} changed" if any(one.is_secret for one in both if one) else f"{key} {was} -> {now}")
            if key.startswith(_PERMIT) and now != "false" and was != "true":
                found.append(_STAYS_DENIED)
    return found


def _value(setting: ConfSetting) -> str:
    return setting.value.encode(operator_conf.ENCODING).decode("utf-8", "replace")


def _plugins(name: str, content: bytes) -> set[str]:
    return set(plugins.listed_in(operator_conf.cleaned(Path(name), content)))


def _changed_plugins(was: set[str], now: set[str]) -> list[str]:
    return [*(f"{one} enabled" for one in sorted(now - was)), *(f"{one} disabled" for one in sorted(was - now))]
